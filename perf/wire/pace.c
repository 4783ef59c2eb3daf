/* Has the replay of a DPDK program come in short bursts, or at a fixed rate, and times its packets then. Loaded in front of
 * the program (LD_PRELOAD), so that ours and the gateway meet the very same ports: 0 receives, 1 sends.
 *
 *   HOLDFAST_PACE="PACKETS BURST PPS FILE"
 *
 * No burst has more than BURST packets or passes the end of the replay's PACKETS. With a PPS above 0 packets are due at even
 * distances, and each waits until it is asked for, as in a card's ring. Its latency is from when it was due until it is given
 * to port 1; packets leave in the order they came. For each tenth of a second FILE gets a line "P50 P99" in nanoseconds. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <rte_cycles.h>
#include <rte_ethdev.h>
#include <stdio.h>
#include <stdlib.h>

enum { WINDOWS_A_SECOND = 10, SAMPLES = 4096 };

static eth_rx_burst_t port_receive;
static eth_tx_burst_t port_send;
static unsigned long replay, burst, pps;
static FILE *file;
/* Packets until the replay begins again. */
static unsigned long left;

static struct {
        double cycles_a_packet, packets_a_cycle;
        uint64_t start, packets, received, sent;
        /* So many packets apart; an odd number, so that every place in a burst has its turn. */
        uint64_t stride, sampled;
        uint64_t latencies[SAMPLES];
} window;

static uint16_t receive_at_most(void *queue, struct rte_mbuf **packets, uint64_t most)
{
        most = RTE_MIN(most, RTE_MIN(burst, left));
        uint16_t count = most ? port_receive(queue, packets, most) : 0;
        left = left == count ? replay : left - count;
        return count;
}

static uint16_t receive_short(void *queue, struct rte_mbuf **packets, uint16_t room)
{
        return receive_at_most(queue, packets, room);
}

static int compare(const void *a, const void *b)
{
        uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
        return (x > y) - (x < y);
}

/* Each window begins with nothing waiting: a machine that stood still spoils one, not all behind it. */
static void next_window(void)
{
        double hz = rte_get_tsc_hz();
        if (window.sampled) {
                qsort(window.latencies, window.sampled, sizeof *window.latencies, compare);
                fprintf(file, "%.0f %.0f\n", window.latencies[window.sampled / 2] * 1e9 / hz,
                        window.latencies[window.sampled * 99 / 100] * 1e9 / hz);
                fflush(file);
        }
        window.cycles_a_packet = hz / pps;
        window.packets_a_cycle = pps / hz;
        window.packets = pps / WINDOWS_A_SECOND;
        window.stride = (window.packets / SAMPLES + 1) | 1;
        window.received = window.sent = window.sampled = 0;
        window.start = rte_rdtsc();
}

static uint16_t receive_paced(void *queue, struct rte_mbuf **packets, uint16_t room)
{
        if (window.sent == window.packets)
                next_window();
        uint64_t due = (rte_rdtsc() - window.start) * window.packets_a_cycle;
        uint64_t waiting = RTE_MIN(due, window.packets) - window.received;
        uint16_t count = receive_at_most(queue, packets, RTE_MIN(waiting, (uint64_t)room));
        window.received += count;
        return count;
}

static uint16_t send_timed(void *queue, struct rte_mbuf **packets, uint16_t count)
{
        window.sent += count;
        if (window.sampled * window.stride < window.sent) {
                uint64_t now = rte_rdtsc() - window.start;
                for (uint64_t packet; (packet = window.sampled * window.stride) < window.sent;)
                        window.latencies[window.sampled++] = now - (uint64_t)((packet + 1) * window.cycles_a_packet);
        }
        return port_send(queue, packets, count);
}

int rte_eth_dev_start(uint16_t port)
{
        int (*start)(uint16_t) = dlsym(RTLD_NEXT, "rte_eth_dev_start");
        int code = start(port), name_at;
        const char *order = getenv("HOLDFAST_PACE");
        if (!order || sscanf(order, "%lu %lu %lu %n", &replay, &burst, &pps, &name_at) != 3)
                abort();
        struct rte_eth_fp_ops *calls = &rte_eth_fp_ops[port];
        if (port == 0) {
                left = replay;
                port_receive = calls->rx_pkt_burst;
                calls->rx_pkt_burst = pps ? receive_paced : receive_short;
        } else if (pps) {
                if (!(file = fopen(order + name_at, "w")))
                        abort();
                port_send = calls->tx_pkt_burst;
                calls->tx_pkt_burst = send_timed;
        }
        return code;
}
