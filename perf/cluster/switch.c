/* The traffic source, the switch and the sink of the cluster benchmark, preloaded (LD_PRELOAD) into unmodified members and
 * into the bare worker. It wraps the receive and transmit functions of ports 0 (outside) and 1 (inside).
 *
 *   HOLDFAST_SWITCH="MEMBER FILE"
 *
 * Real frames (IKE, ARP) pass through to the driver. Benchmark frames never reach it: frame i is due at i / rate, is copied
 * from a template when the member that announced the common address last polls for it, and is counted and freed when that
 * member sends it. All processes share FILE with the harness; switch.rs has the other half of its layout.
 *
 * The mixed benchmark uses no templates. The harness records finished frames for both ports on a tape, which the switch
 * plays in full bursts while it counts the worker's cycles. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <immintrin.h>
#include <limits.h>
#include <linux/futex.h>
#include <netinet/in.h>
#include <pthread.h>
#include <rte_ethdev.h>
#include <rte_memcpy.h>
#include <sched.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum {
        /* The members are 1 to 3. */
        BARE_WORKER = 4,
        RX_DESCRIPTORS = 4096,
        SIZE_PATTERN = 240,
        TIMELINE_MS = 32768,
        SAMPLES = 256,
        SAMPLE_INTERVAL_NS = 10000000,
        /* A prime, so that every place in a burst is sampled. */
        TAPE_SAMPLE_FRAMES = 1181,
        TAPE_BYTES = 256 << 20,
        TAPE_PREFETCH_BYTES = 2048,
        TUNNELS_MAX = 131072,
        FORWARD_SLOTS = 4096,
        REAL_SLOTS = 1024,
        /* The sleeps of the thread that sends real frames: while its worker takes part in a trial, and otherwise. */
        SENDER_NAP_NS = 200000,
        SENDER_IDLE_NS = 5000000,
        /* During a switchover, the old owner passes its CPU to the successor after this many frames or this much time.
         * With shorter turns, the context switches would take most of the CPU. */
        TURN_FRAMES = 3072,
        TURN_NS = 250000,
        TURN_TIMEOUT_NS = 50000000,
        /* After a longer gap between polls, the kernel is asked whether the worker was running. */
        GAP_NS = 30000,
        USAGE_AGE_NS = 1000000,
        POLLS_BEFORE_NAP = 16,
        BARE_NAP_NS = 5000000,
        PREFAULT_BYTES = 1 << 20,
        PREFETCH_FRAMES = 4,
        /* No real port has such a number, and DPDK resets the field when it reuses a buffer. */
        MARK = 0x4000,
        MARK_TRIAL = 0x0fff,
        /* Offsets in a frame. The fifth byte of a member's MAC address is its number. */
        MAC_MEMBER = 4,
        ETHER_TYPE = 12,
        ARP_SENDER = 28,
        ARP_TARGET = 38,
        ESP_SPI = 42,
        ESP_SEQUENCE = 46,
        TAG_BYTES = 16,
        VLAN_BYTES = 4,
        /* The UDP ports of ESP and of the inner packets. */
        PORT_ESP = 4500,
        PORT_INNER = 4444,
};

#define AT(offset) __attribute__((aligned(offset)))
#define LOAD(place) __atomic_load_n(&(place), __ATOMIC_ACQUIRE)
#define STORE(place, value) __atomic_store_n(&(place), value, __ATOMIC_RELEASE)
#define ADD(place, value) __atomic_fetch_add(&(place), value, __ATOMIC_RELAXED)

struct frame {
        uint64_t length;
        uint8_t bytes[1592];
};

static struct shared {
        /* The harness writes these. A trial runs while `trial` is not 0. With a `pps` of 0, every poll gets a full burst. */
        uint64_t trial, packets, pps, ingress, is_bare, killed, nap_ns, sync_ns;
        /* There are templates for `tunnels` tunnels, `stride` bytes apart, and the first `active` of them carry traffic. */
        uint64_t tunnels, stride, active;
        /* The receive ring does not fill during this time, in which a worker that has changed its CPU warms the caches. */
        uint64_t warm_up_ns;
        /* The VLAN of port 0, or 0. The hosts of the testbed do not tag their frames. */
        uint64_t vlan;
        /* The frames on each port's tape, or 0 for templates, and those of both ports that are played before the timing. */
        uint64_t tape_frames, tape_warm_up;
        /* Whether every frame of a tape is sampled. */
        uint64_t samples_all;
        /* The harness clears these before each trial. */
        AT(256) uint64_t sent;
        uint64_t received, missed, unreachable, misnumbered, longest_gap_ns, stalls, stalled_ns, longest_poll_ns;
        uint64_t slowest_sync_ns, samples, start_ns, last_tx_ns, page_faults, first_miss_ns, moved_ns;
        uint64_t encrypted, timed_frames, timed_cycles, source_cycles, wall_cycles;
        uint64_t last_esp, successor, forward_head, forward_tail;
        uint32_t turn;
        /* These outlast trials. */
        AT(512) uint64_t buffers;
        uint64_t mapped[BARE_WORKER + 1], announced[2];
        pid_t threads[BARE_WORKER + 1];
        AT(4096) struct { uint32_t offset, length; } pattern[SIZE_PATTERN];
        AT(8192) uint32_t timeline[TIMELINE_MS];
        AT(1 << 18) struct frame sample[SAMPLES];
        AT(1 << 20) struct frame forwarded[FORWARD_SLOTS];
        /* A rekey fills the other bank of templates and then selects it. The last counter is the bare worker's. */
        AT(1 << 23) struct tunnel { uint64_t bank, sequence[3]; } tunnel[TUNNELS_MAX];
        /* Each template is a frame for sequence number 0, preceded by the vector that `number` needs. On the two
         * tapes, which are in the same place, each frame is preceded by its length in two bytes. */
        uint8_t templates[];
} *shared;

static unsigned me;
static int last_cpu;
static struct rte_mempool *pool;
static eth_rx_burst_t port_receive[2];
static eth_tx_burst_t port_send[2];

/* The state of this process's only worker. */
static struct {
        /* The trial in which it takes part, or 0. */
        uint64_t trial;
        unsigned quiet_polls;
        uint64_t now_ns, turn_ns;
        /* The frames that would wait in its receive ring if it had had a CPU all the time. */
        double ring;
        struct usage { uint64_t wall_ns, cpu_ns; long sleeps, page_faults; } usage;
        struct {
                uint64_t played[2], at[2];
                enum { WARMING_UP, TIMING, TIMED } phase;
                uint64_t first_frame, start_cycle, source_cycles;
                struct usage start;
        } tape;
} worker;

static uint64_t clock_ns(clockid_t clock)
{
        struct timespec time;
        clock_gettime(clock, &time);
        return time.tv_sec * 1000000000ull + time.tv_nsec;
}

static struct timespec timespec_of(uint64_t ns)
{
        return (struct timespec){ ns / 1000000000, ns % 1000000000 };
}

static void raise_to(uint64_t *most, uint64_t value)
{
        if (value > *most)
                *most = value;
}

/* Scheduling. The worker that carries traffic has the last CPU, and all other threads share the rest. Between trials,
 * workers may use any CPU, because three real-time controllers could starve them on a single one. That does not apply with
 * tapes, because another cluster may then have its turn. */

enum cpus { LAST_CPU = 1, OTHER_CPUS = 2 };

/* Thread 0 is the caller. */
static void place_thread(pid_t thread, enum cpus allowed)
{
        cpu_set_t cpus;
        CPU_ZERO(&cpus);
        for (int cpu = 0; cpu <= last_cpu; cpu++)
                if (allowed & (cpu == last_cpu ? LAST_CPU : OTHER_CPUS))
                        CPU_SET(cpu, &cpus);
        sched_setaffinity(thread, sizeof cpus, &cpus);
}

static void place(unsigned member, enum cpus allowed)
{
        place_thread(shared->threads[member], allowed);
}

static void sleep_while_turn_is(uint32_t turn, uint64_t until_ns)
{
        struct timespec until = timespec_of(until_ns);
        syscall(SYS_futex, &shared->turn, FUTEX_WAIT_BITSET, turn, &until, NULL, 1u << me);
}

static void wake(unsigned member)
{
        syscall(SYS_futex, &shared->turn, FUTEX_WAKE_BITSET, INT_MAX, NULL, NULL, 1u << member);
}

/* Members poll busily, as they do with a NIC. A machine that runs four of them needs the idle ones to sleep. They use that
 * time to map the templates, so that page faults do not count against a trial. */
static void nap(void)
{
        uint64_t used = offsetof(struct shared, templates) + 2 * shared->tunnels * shared->stride;
        uint64_t mapped = shared->mapped[me];
        if (mapped < used) {
                for (uint64_t at = mapped; at < mapped + PREFAULT_BYTES; at += 4096)
                        ADD(((uint8_t *)shared)[at + 4095], 0);
                shared->mapped[me] = mapped + PREFAULT_BYTES;
        }
        place(me, LOAD(shared->trial) || shared->tape_frames ? OTHER_CPUS : OTHER_CPUS | LAST_CPU);
        uint64_t nap_ns = me == BARE_WORKER ? BARE_NAP_NS : shared->nap_ns;
        sleep_while_turn_is(LOAD(shared->turn), clock_ns(CLOCK_MONOTONIC) + nap_ns);
        worker.quiet_polls = 0;
}

static struct usage usage_now(void)
{
        struct rusage usage;
        getrusage(RUSAGE_THREAD, &usage);
        uint64_t cpu_ns = clock_ns(CLOCK_THREAD_CPUTIME_ID);
        return (struct usage){ clock_ns(CLOCK_MONOTONIC), cpu_ns, usage.ru_nvcsw, usage.ru_minflt + usage.ru_majflt };
}

static void restart_clock(void)
{
        worker.usage = usage_now();
        worker.now_ns = worker.turn_ns = worker.usage.wall_ns;
}

/* Fills the receive ring for the time since the last call. Time that the hypervisor or another thread took from the worker
 * does not count: the frames of such a stall wait in the switch. If the worker itself blocked, all the time counts. */
static void advance_clock(void)
{
        uint64_t now_ns = clock_ns(CLOCK_MONOTONIC), ran_ns = now_ns - worker.now_ns;
        if (ran_ns > GAP_NS || now_ns - worker.usage.wall_ns > USAGE_AGE_NS) {
                struct usage before = worker.usage;
                worker.usage = usage_now();
                now_ns = worker.usage.wall_ns;
                ran_ns = now_ns - worker.now_ns;
                int64_t away_ns = (now_ns - before.wall_ns) - (worker.usage.cpu_ns - before.cpu_ns);
                away_ns = RTE_MIN(away_ns, (int64_t)ran_ns);
                if (away_ns > GAP_NS / 2 && worker.usage.sleeps == before.sleeps) {
                        ran_ns -= away_ns;
                        ADD(shared->stalls, 1);
                        ADD(shared->stalled_ns, away_ns);
                }
                raise_to(&shared->longest_poll_ns, ran_ns);
                shared->page_faults += worker.usage.page_faults - before.page_faults;
        }
        worker.now_ns = now_ns;
        if (now_ns - shared->start_ns >= shared->warm_up_ns)
                worker.ring += ran_ns * 1e-9 * shared->pps;
}

static unsigned receiver(void)
{
        return shared->is_bare ? BARE_WORKER : LOAD(shared->announced[shared->ingress]);
}

static uint64_t forwarded_frames(void)
{
        return LOAD(shared->forward_head) - LOAD(shared->forward_tail);
}

/* During a switchover two workers carry traffic. They take turns on one CPU, and change only between two polls. */
static void take_turns(unsigned owner, unsigned successor)
{
        unsigned other = me == owner ? successor : owner;
        bool is_done = me == successor ? forwarded_frames() == 0 :
                forwarded_frames() >= TURN_FRAMES || worker.now_ns - worker.turn_ns >= TURN_NS;
        if (LOAD(shared->turn) == me && !is_done)
                return;
        advance_clock();
        if (LOAD(shared->turn) == me) {
                place(other, LAST_CPU);
                STORE(shared->turn, other);
                wake(other);
        }
        uint64_t until_ns = worker.now_ns + TURN_TIMEOUT_NS;
        while (LOAD(shared->turn) == other && LOAD(shared->trial) && clock_ns(CLOCK_MONOTONIC) < until_ns)
                sleep_while_turn_is(other, until_ns);
        restart_clock();
}

static void begin_poll(void)
{
        if (!worker.now_ns) {
                shared->threads[me] = gettid();
                /* Otherwise any other busy process gets a whole time slice whenever two workers change turns. */
                if (setpriority(PRIO_PROCESS, shared->threads[me], PRIO_MIN))
                        perror("switch.so: cannot raise the worker's priority");
                restart_clock();
        }
        uint64_t trial = LOAD(shared->trial);
        unsigned owner = receiver(), successor = LOAD(shared->successor);
        if (!trial || (me != owner && me != successor)) {
                worker.trial = 0;
                if (++worker.quiet_polls >= POLLS_BEFORE_NAP)
                        nap();
                return;
        }
        if (worker.trial != trial) {
                worker.trial = trial;
                worker.ring = 0;
                memset(&worker.tape, 0, sizeof worker.tape);
                place(me, LAST_CPU);
                restart_clock();
                if (!shared->start_ns)
                        shared->start_ns = shared->last_tx_ns = worker.now_ns;
        }
        if (successor && successor != owner)
                take_turns(owner, successor);
}

/* The source. */

static uint64_t frames_due(uint64_t now_ns)
{
        uint64_t due = (now_ns - shared->start_ns) * 1e-9 * shared->pps;
        return RTE_MIN(due, LOAD(shared->packets));
}

/* Takes the next frames off the schedule. Fails only if two members believe that they receive. */
static bool claim(uint64_t first, uint64_t count)
{
        return __atomic_compare_exchange_n(&shared->sent, &first, first + count, false, __ATOMIC_RELAXED, __ATOMIC_RELAXED);
}

static uint64_t *sequence_of(struct tunnel *tunnel, uint64_t bank)
{
        return &tunnel->sequence[me == BARE_WORKER ? 2 : bank];
}

/* Loses the next frames. Their senders have spent the sequence numbers. */
static void lose(uint64_t count, uint64_t *counter)
{
        uint64_t first = LOAD(shared->sent), tunnels = shared->active;
        if (!claim(first, count))
                return;
        ADD(*counter, count);
        uint64_t each = count / tunnels, more = count % tunnels, at = first % tunnels;
        for (uint64_t i = 0; shared->ingress == 0 && i < RTE_MIN(count, tunnels); i++) {
                struct tunnel *tunnel = &shared->tunnel[at];
                *sequence_of(tunnel, tunnel->bank) += each + (i < more);
                at = at + 1 == tunnels ? 0 : at + 1;
        }
}

/* Gives an ESP frame its sequence number. The IV and the ciphertext stay, and the GCM tag is linear in the associated data:
 * it changes by sequence * vector in GF(2^128), where `vector` is the change that bit 63 of the number causes. Both factors
 * are bit-reflected, so their product needs one shift, and its low 64 bits are folded back by x^7 + x^2 + x + 1. */
static void number(uint8_t *frame, const uint8_t *template, uint32_t length, uint64_t sequence)
{
        const __m128i reverse = _mm_set_epi8(0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15);
        __m128i vector = _mm_shuffle_epi8(_mm_loadu_si128((const __m128i *)template), reverse);
        __m128i factors = _mm_set_epi64x(0xc200000000000000, sequence << 1);
        __m128i low = _mm_clmulepi64_si128(vector, factors, 0x00), high = _mm_clmulepi64_si128(vector, factors, 0x01);
        __m128i change = high ^ _mm_shuffle_epi32(low, 0x4e) ^ _mm_clmulepi64_si128(low, factors, 0x10);
        __m128i tag = _mm_loadu_si128((const __m128i *)(template + length));
        _mm_storeu_si128((__m128i *)(frame + length - TAG_BYTES), tag ^ _mm_shuffle_epi8(change, reverse));
        *(unaligned_uint32_t *)(frame + ESP_SEQUENCE) = rte_cpu_to_be_32(sequence);
}

static uint8_t *fill(struct rte_mbuf *packet, const uint8_t *bytes, uint32_t length)
{
        uint8_t *frame = rte_pktmbuf_mtod(packet, uint8_t *);
        rte_memcpy(frame, bytes, length);
        packet->pkt_len = packet->data_len = length;
        packet->port = MARK | (worker.trial & MARK_TRIAL);
        return frame;
}

/* Takes the oldest buffers of a receive ring, and refills it. Like a NIC's, they have left the CPU's caches, whereas the
 * pool would return the buffers of the previous burst. */
static bool take_buffers(struct rte_mbuf **packets, uint16_t count)
{
        static struct rte_mbuf *ring[RX_DESCRIPTORS];
        static unsigned oldest;
        if ((!ring[0] && rte_pktmbuf_alloc_bulk(pool, ring, RX_DESCRIPTORS)) || rte_pktmbuf_alloc_bulk(pool, packets, count))
                return false;
        for (uint16_t i = 0; i < count; i++, oldest = (oldest + 1) % RX_DESCRIPTORS) {
                struct rte_mbuf *fresh = packets[i];
                packets[i] = ring[oldest];
                ring[oldest] = fresh;
                rte_prefetch0(packets[i]);
        }
        return true;
}

static uint16_t generate(struct rte_mbuf **packets, uint64_t first, uint16_t count)
{
        if (!count || !take_buffers(packets, count))
                return 0;
        if (!claim(first, count)) {
                rte_pktmbuf_free_bulk(packets, count);
                return 0;
        }
        const uint64_t tunnels = shared->tunnels, stride = shared->stride, active = shared->active;
        const bool is_esp = shared->ingress == 0;
        uint64_t at = first % active, size = first % SIZE_PATTERN;
        for (uint16_t i = 0; i < count; i++) {
                if (at + PREFETCH_FRAMES < active) {
                        uint64_t ahead = at + PREFETCH_FRAMES, its_size = (size + PREFETCH_FRAMES) % SIZE_PATTERN;
                        const uint8_t *next = shared->templates + (shared->tunnel[ahead].bank * tunnels + ahead) * stride;
                        for (uint32_t line = 0; line < TAG_BYTES + shared->pattern[its_size].length; line += 64)
                                rte_prefetch0(next + shared->pattern[its_size].offset + line);
                }
                struct tunnel *tunnel = &shared->tunnel[at];
                uint64_t bank = LOAD(tunnel->bank);
                const uint8_t *template = shared->templates + (bank * tunnels + at) * stride + shared->pattern[size].offset;
                uint32_t length = shared->pattern[size].length;
                uint8_t *frame = fill(packets[i], template + TAG_BYTES, length);
                frame[MAC_MEMBER] = me;
                if (is_esp)
                        number(frame, template, length, ++*sequence_of(tunnel, bank));
                at = at + 1 == active ? 0 : at + 1;
                size = size + 1 == SIZE_PATTERN ? 0 : size + 1;
        }
        return count;
}

static uint16_t take_forwarded(struct rte_mbuf **packets, uint16_t count)
{
        if (rte_pktmbuf_alloc_bulk(pool, packets, count))
                return 0;
        uint64_t tail = shared->forward_tail;
        for (uint16_t i = 0; i < count; i++) {
                const struct frame *frame = &shared->forwarded[(tail + i) % FORWARD_SLOTS];
                fill(packets[i], frame->bytes, frame->length);
        }
        STORE(shared->forward_tail, tail + count);
        return count;
}

static uint16_t deliver(struct rte_mbuf **packets, uint16_t room)
{
        advance_clock();
        uint64_t sent = LOAD(shared->sent);
        if (!shared->pps)
                return generate(packets, sent, sent < LOAD(shared->packets) ? room : 0);
        uint64_t due = frames_due(worker.now_ns), waiting = due > sent ? due - sent : 0;
        uint64_t forwarded = LOAD(shared->successor) == me ? forwarded_frames() : 0;
        worker.ring = RTE_MIN(worker.ring, (double)(waiting + forwarded));
        if (worker.ring > RX_DESCRIPTORS) {
                uint64_t missed = RTE_MIN((uint64_t)worker.ring - RX_DESCRIPTORS, waiting);
                if (!shared->missed)
                        shared->first_miss_ns = worker.now_ns - shared->start_ns;
                lose(missed, &shared->missed);
                sent += missed;
                waiting -= missed;
                worker.ring = RX_DESCRIPTORS;
        }
        /* Forwarded frames are older than those that are still in the switch. */
        uint16_t count = forwarded ? take_forwarded(packets, RTE_MIN(forwarded, (uint64_t)room)) :
                receiver() == me ? generate(packets, sent, RTE_MIN(waiting, (uint64_t)room)) : 0;
        worker.ring = RTE_MAX(worker.ring - count, 0.0);
        return count;
}

static uint64_t fenced_tsc(void)
{
        _mm_lfence();
        uint64_t now = __rdtsc();
        _mm_lfence();
        return now;
}

/* Times the part of the tapes from the end of the warm-up until one of them has ended. Only the share of the time in which
 * the worker had the CPU counts. */
static void time_tape(bool has_ended)
{
        uint64_t frames = worker.tape.played[0] + worker.tape.played[1];
        if (worker.tape.phase == WARMING_UP && frames >= shared->tape_warm_up) {
                worker.tape.phase = TIMING;
                worker.tape.first_frame = frames;
                worker.tape.source_cycles = 0;
                worker.tape.start = usage_now();
                worker.tape.start_cycle = fenced_tsc();
        } else if (worker.tape.phase == TIMING && has_ended) {
                uint64_t cycles = fenced_tsc() - worker.tape.start_cycle;
                struct usage start = worker.tape.start, end = usage_now();
                double share = RTE_MIN((double)(end.cpu_ns - start.cpu_ns) / (end.wall_ns - start.wall_ns), 1.0);
                worker.tape.phase = TIMED;
                shared->timed_frames = frames - worker.tape.first_frame;
                shared->timed_cycles = cycles * share;
                shared->wall_cycles = cycles;
                shared->source_cycles = worker.tape.source_cycles * share;
        }
}

/* A driver allocates buffers, but does not copy frames. The cycles of the copies are therefore counted separately. */
static uint16_t play(unsigned port, struct rte_mbuf **packets, uint16_t room)
{
        uint16_t count = RTE_MIN(shared->tape_frames - worker.tape.played[port], (uint64_t)room);
        /* With a rate, only one port's tape is played. Late frames wait, and are not lost. */
        if (shared->pps) {
                advance_clock();
                uint64_t due = port == shared->ingress ? (worker.now_ns - shared->start_ns) * 1e-9 * shared->pps : 0;
                count = RTE_MIN((uint64_t)count, due - RTE_MIN(due, worker.tape.played[port]));
        } else {
                time_tape(count == 0);
        }
        if (!count || rte_pktmbuf_alloc_bulk(pool, packets, count))
                return 0;
        uint64_t start = fenced_tsc();
        advance_clock();
        const uint8_t *tape = shared->templates + port * (size_t)TAPE_BYTES, *at = tape + worker.tape.at[port];
        for (uint16_t i = 0; i < count; i++) {
                uint16_t length = *(const unaligned_uint16_t *)at;
                for (uint32_t line = 0; line < length; line += 64)
                        rte_prefetch0(at + TAPE_PREFETCH_BYTES + line);
                fill(packets[i], at + sizeof length, length)[MAC_MEMBER] = me;
                at += sizeof length + length;
        }
        worker.tape.at[port] = at - tape;
        worker.tape.played[port] += count;
        ADD(shared->sent, count);
        worker.tape.source_cycles += fenced_tsc() - start;
        return count;
}

/* The members' outside ports are on a trunk, and the testbed's hosts on access ports. These two functions convert real frames. */
static void tag(struct rte_mbuf *packet)
{
        uint8_t *type = rte_pktmbuf_mtod_offset(packet, uint8_t *, ETHER_TYPE);
        if (packet->data_len < ETHER_TYPE || !rte_pktmbuf_append(packet, VLAN_BYTES))
                return;
        memmove(type + VLAN_BYTES, type, packet->data_len - ETHER_TYPE - VLAN_BYTES);
        *(unaligned_uint32_t *)type = rte_cpu_to_be_32((uint32_t)RTE_ETHER_TYPE_VLAN << 16 | shared->vlan);
}

static void untag(struct rte_mbuf *packet)
{
        uint8_t *type = rte_pktmbuf_mtod_offset(packet, uint8_t *, ETHER_TYPE);
        memmove(type, type + VLAN_BYTES, packet->data_len - ETHER_TYPE - VLAN_BYTES);
        rte_pktmbuf_trim(packet, VLAN_BYTES);
}

static inline uint16_t receive(unsigned port, void *queue, struct rte_mbuf **packets, uint16_t room)
{
        if (port == 0)
                begin_poll();
        uint16_t count = port_receive[port](queue, packets, room);
        if (count)
                worker.quiet_polls = 0;
        for (uint16_t i = 0; i < count && port == 0 && shared->vlan; i++)
                tag(packets[i]);
        if (!worker.trial || count == room)
                return count;
        if (shared->tape_frames)
                return count + play(port, packets + count, room - count);
        return count + (port == shared->ingress ? deliver(packets + count, room - count) : 0);
}

/* The switch and the sink. */

static void copy_out(struct frame *to, const struct rte_mbuf *packet)
{
        to->length = RTE_MIN((size_t)packet->data_len, sizeof to->bytes);
        rte_memcpy(to->bytes, rte_pktmbuf_mtod(packet, const uint8_t *), to->length);
}

/* A gratuitous ARP moves the traffic. The frames that were due at a killed member are gone. */
static void learn(unsigned port, const struct rte_mbuf *packet)
{
        const uint8_t *frame = rte_pktmbuf_mtod(packet, const uint8_t *);
        unsigned previous = shared->announced[port];
        if (previous == me || packet->data_len < ARP_TARGET + 4 || memcmp(frame + ETHER_TYPE, "\x08\x06", 2) ||
            memcmp(frame + ARP_SENDER, frame + ARP_TARGET, 4))
                return;
        STORE(shared->announced[port], me);
        if (!LOAD(shared->trial) || shared->is_bare || port != shared->ingress)
                return;
        uint64_t now_ns = clock_ns(CLOCK_MONOTONIC), due = frames_due(now_ns), sent = LOAD(shared->sent);
        shared->moved_ns = now_ns - shared->start_ns;
        if (previous == shared->killed && due > sent) {
                lose(due - sent, &shared->unreachable);
        } else if (previous != shared->killed) {
                place(previous, OTHER_CPUS);
                STORE(shared->turn, me);
                wake(previous);
        }
}

/* Passes on frames that a member sends back to the network that they came from, which it does in a switchover. */
static void forward(struct rte_mbuf **packets, uint16_t count)
{
        unsigned to = rte_pktmbuf_mtod(packets[0], const uint8_t *)[MAC_MEMBER];
        if (to == 0 || to == me || to >= BARE_WORKER)
                return;
        if (shared->successor != to) {
                STORE(shared->turn, me);
                STORE(shared->successor, to);
        }
        uint64_t head = shared->forward_head, fit = RTE_MIN((uint64_t)count, FORWARD_SLOTS - forwarded_frames());
        for (uint64_t i = 0; i < fit; i++)
                copy_out(&shared->forwarded[(head + i) % FORWARD_SLOTS], packets[i]);
        STORE(shared->forward_head, head + fit);
        if (fit < count)
                ADD(shared->missed, count - fit);
}

static void count_received(unsigned port, struct rte_mbuf **packets, uint16_t count)
{
        /* A packet's SPI and sequence number, read as one integer, must exceed those of a predecessor with the same SPI. */
        uint64_t last = shared->last_esp;
        for (uint16_t i = 0; port == 0 && i < count; i++) {
                uint64_t esp = rte_be_to_cpu_64(*rte_pktmbuf_mtod_offset(packets[i], unaligned_uint64_t *, ESP_SPI));
                if (esp >> 32 == last >> 32 && (int32_t)(esp - last) <= 0)
                        shared->misnumbered++;
                last = esp;
        }
        shared->last_esp = last;
        uint64_t since_start_ns = worker.now_ns - shared->start_ns;
        if (since_start_ns / SAMPLE_INTERVAL_NS != (shared->last_tx_ns - shared->start_ns) / SAMPLE_INTERVAL_NS)
                copy_out(&shared->sample[shared->samples++ % SAMPLES], packets[count - 1]);
        if (worker.now_ns > shared->last_tx_ns) {
                raise_to(&shared->longest_gap_ns, worker.now_ns - shared->last_tx_ns);
                shared->last_tx_ns = worker.now_ns;
        }
        if (since_start_ns / 1000000 < TIMELINE_MS)
                shared->timeline[since_start_ns / 1000000] += count;
        ADD(shared->received, count);
}

static void count_played(unsigned port, struct rte_mbuf **packets, uint16_t count)
{
        uint64_t every = shared->samples_all ? 1 : TAPE_SAMPLE_FRAMES;
        for (uint64_t at = every - 1 - shared->received % every; at < count; at += every)
                copy_out(&shared->sample[shared->samples++ % SAMPLES], packets[at]);
        shared->encrypted += port == 0 ? count : 0;
        STORE(shared->received, shared->received + count);
}

static uint16_t be16_at(const uint8_t *bytes)
{
        return rte_be_to_cpu_16(*(const unaligned_uint16_t *)bytes);
}

/* Returns whether a frame holds ESP, an inner UDP packet or a TCP segment of packet.rs, which no real frame does. */
static bool is_generated(const struct rte_mbuf *packet)
{
        const uint8_t *type = rte_pktmbuf_mtod_offset(packet, const uint8_t *, ETHER_TYPE);
        type += be16_at(type) == RTE_ETHER_TYPE_VLAN ? VLAN_BYTES : 0;
        bool is_v6 = be16_at(type) == RTE_ETHER_TYPE_IPV6;
        if (packet->data_len < ESP_SEQUENCE || (!is_v6 && be16_at(type) != RTE_ETHER_TYPE_IPV4))
                return false;
        const uint8_t *ip = type + 2, protocol = ip[is_v6 ? 6 : 9], *udp = ip + (is_v6 ? 40 : 20);
        /* Unlike the gateway's own probes of the targets, those segments have 1 as both their numbers. */
        if (protocol != IPPROTO_UDP)
                return protocol == IPPROTO_TCP && !memcmp(udp + 4, "\0\0\0\1\0\0\0\1", 8);
        uint16_t port = be16_at(udp + 2);
        return port == PORT_INNER || (port == PORT_ESP && *(const unaligned_uint32_t *)(udp + 8));
}

/* Returns a frame's mark. A frame that waited in a long queue has a new buffer, and is recognised by its content. */
static inline uint16_t mark_of(struct rte_mbuf *packet)
{
        if (packet->port == RTE_MBUF_PORT_INVALID && is_generated(packet))
                packet->port = MARK | (worker.trial & MARK_TRIAL);
        return packet->port;
}

/* With a NIC, sending IKE costs a worker no system call. During a trial, the worker therefore queues its real frames in a
 * ring, and another thread passes them to the driver. */
static struct {
        struct { unsigned port; void *queue; struct rte_mbuf *packet; } slot[REAL_SLOTS];
        uint64_t head;
        AT(64) uint64_t tail;
} real;

static void *send_queued(void *unused)
{
        place_thread(0, OTHER_CPUS);
        for (;;) {
                __auto_type next = &real.slot[real.tail % REAL_SLOTS];
                if (real.tail != LOAD(real.head) && port_send[next->port](next->queue, &next->packet, 1)) {
                        STORE(real.tail, real.tail + 1);
                        continue;
                }
                struct timespec nap = timespec_of(LOAD(worker.trial) ? SENDER_NAP_NS : SENDER_IDLE_NS);
                nanosleep(&nap, NULL);
        }
        return unused;
}

static uint16_t send_or_queue(unsigned port, void *queue, struct rte_mbuf **packets, uint16_t count)
{
        uint64_t waiting = real.head - LOAD(real.tail);
        if (!worker.trial && !waiting)
                return port_send[port](queue, packets, count);
        count = RTE_MIN((uint64_t)count, REAL_SLOTS - waiting);
        for (uint16_t i = 0; i < count; i++)
                real.slot[(real.head + i) % REAL_SLOTS] = (__typeof__(real.slot[0])){ port, queue, packets[i] };
        STORE(real.head, real.head + count);
        return count;
}

static uint16_t send_real(unsigned port, void *queue, struct rte_mbuf **packets, uint16_t count)
{
        bool is_tagged = port == 0 && shared->vlan;
        for (uint16_t i = 0; i < count; i++) {
                if (is_tagged)
                        untag(packets[i]);
                learn(port, packets[i]);
        }
        worker.quiet_polls = 0;
        uint16_t sent = send_or_queue(port, queue, packets, count);
        for (uint16_t i = sent; is_tagged && i < count; i++)
                tag(packets[i]);
        return sent;
}

static inline uint16_t transmit(unsigned port, void *queue, struct rte_mbuf **packets, uint16_t count)
{
        for (uint16_t first = 0, end; first < count; first = end) {
                uint16_t mark = mark_of(packets[first]);
                for (end = first + 1; end < count && mark_of(packets[end]) == mark;)
                        end++;
                if ((mark & ~MARK_TRIAL) != MARK) {
                        uint16_t sent = first + send_real(port, queue, packets + first, end - first);
                        if (sent < end)
                                return sent;
                        continue;
                }
                /* A frame that comes out after its trial has ended has been counted as lost. */
                uint64_t trial = LOAD(shared->trial);
                if (trial && (mark & MARK_TRIAL) == (trial & MARK_TRIAL)) {
                        if (shared->tape_frames)
                                count_played(port, packets + first, end - first);
                        else if (port == shared->ingress)
                                forward(packets + first, end - first);
                        else
                                count_received(port, packets + first, end - first);
                }
                rte_pktmbuf_free_bulk(packets + first, end - first);
        }
        return count;
}

/* The functions that this library replaces. */

static uint16_t receive_0(void *queue, struct rte_mbuf **packets, uint16_t room) { return receive(0, queue, packets, room); }
static uint16_t receive_1(void *queue, struct rte_mbuf **packets, uint16_t room) { return receive(1, queue, packets, room); }
static uint16_t send_0(void *queue, struct rte_mbuf **packets, uint16_t count) { return transmit(0, queue, packets, count); }
static uint16_t send_1(void *queue, struct rte_mbuf **packets, uint16_t count) { return transmit(1, queue, packets, count); }

__attribute__((constructor)) static void map_shared_file(void)
{
        const char *order = getenv("HOLDFAST_SWITCH");
        int name_at, file;
        struct stat status;
        if (!order || sscanf(order, "%u %n", &me, &name_at) != 1 || me < 1 || me > BARE_WORKER ||
            (file = open(order + name_at, O_RDWR)) < 0 || fstat(file, &status) ||
            (shared = mmap(NULL, status.st_size, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0)) == MAP_FAILED) {
                fputs("switch.so: set HOLDFAST_SWITCH to a member number and the path of the shared file\n", stderr);
                _exit(2);
        }
        close(file);
        last_cpu = sysconf(_SC_NPROCESSORS_ONLN) - 1;
}

int rte_eth_rx_queue_setup(uint16_t port, uint16_t queue, uint16_t descriptors, unsigned socket,
                           const struct rte_eth_rxconf *options, struct rte_mempool *buffers)
{
        __typeof__(rte_eth_rx_queue_setup) *set_up = dlsym(RTLD_NEXT, "rte_eth_rx_queue_setup");
        pool = buffers;
        shared->buffers = buffers->size;
        shared->mapped[me] = 0;
        return set_up(port, queue, descriptors, socket, options, buffers);
}

int rte_eth_dev_start(uint16_t port)
{
        int (*start)(uint16_t) = dlsym(RTLD_NEXT, "rte_eth_dev_start");
        int code = start(port);
        if (code == 0 && port < 2) {
                struct rte_eth_fp_ops *calls = &rte_eth_fp_ops[port];
                port_receive[port] = calls->rx_pkt_burst;
                port_send[port] = calls->tx_pkt_burst;
                calls->rx_pkt_burst = port ? receive_1 : receive_0;
                calls->tx_pkt_burst = port ? send_1 : send_0;
        }
        static pthread_t sender;
        if (!sender && pthread_create(&sender, NULL, send_queued, NULL))
                return -EAGAIN;
        return code;
}

/* Makes a flush of the log take at least `sync_ns`. */
static int sync_slowly(long call, int file)
{
        uint64_t start_ns = clock_ns(CLOCK_MONOTONIC);
        if (syscall(call, file))
                return -1;
        struct timespec until = timespec_of(start_ns + shared->sync_ns);
        while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &until, NULL) == EINTR)
                continue;
        raise_to(&shared->slowest_sync_ns, clock_ns(CLOCK_MONOTONIC) - start_ns);
        return 0;
}

int fdatasync(int file) { return sync_slowly(SYS_fdatasync, file); }
int fsync(int file) { return sync_slowly(SYS_fsync, file); }

_Static_assert(offsetof(struct shared, sent) == 256 && offsetof(struct shared, buffers) == 512 &&
               offsetof(struct shared, templates) == 12 << 20, "switch.rs has the same offsets");
