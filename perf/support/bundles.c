/* Carries the traffic of the failover benchmark's emulated peers past the kernel, whose virtual links would need both CPUs of
 * a small machine for 50000 packets per second. It is preloaded (LD_PRELOAD) into unmodified members with one worker, and
 * wraps the receive and transmit functions of ports 0 (outside) and 1 (inside).
 *
 *   peers ==bundles of ESP packets==> port 0 --ESP--> worker --ping--> port 1, which replies as the target would
 *
 * A bundle is a UDP datagram to PORT_BUNDLES. For each packet, it holds the last byte of the peer's outer address, the
 * packet's length in one byte, and the packet. Bundles cross the real network, so they follow ARP, and they are lost with a
 * killed member. All other frames, including IKE, pass unchanged. crates/testbed/src/swarm.rs is the other end.
 *
 * All members record the pings that they deliver in the file HOLDFAST_DELIVERIES, so a second delivery is counted even if the
 * reply to the first died with its member. HOLDFAST_FLUSH_MS makes every disk flush that much slower. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <rte_ethdev.h>
#include <rte_icmp.h>
#include <rte_ip.h>
#include <rte_udp.h>
#include <stdbool.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

enum {
        PORT_ESP = 4500,
        PORT_BUNDLES = 4501,
        IP_AT = sizeof(struct rte_ether_hdr),
        UDP_AT = IP_AT + sizeof(struct rte_ipv4_hdr),
        PAYLOAD_AT = UDP_AT + sizeof(struct rte_udp_hdr),
        ENTRY_HEADER = 2,
        ICMP_ECHO_REPLY = 0,
        QUEUE_FRAMES = 4096,
        BURST = 32,
        PEERS = 1 << 18,
        REMEMBERED_PINGS = 64,
};

/* The peers' outer addresses are in a /28, and their inner addresses in a /14. */
static const uint32_t OUTER = RTE_IPV4(198, 51, 100, 128), INNER = RTE_IPV4(10, 80, 0, 0);

static struct rte_mempool *pool;
static eth_rx_burst_t port_receive[2];
static eth_tx_burst_t port_send[2];
/* The frames that each port has received and the worker has not taken yet. */
static struct queue {
        uint64_t head, tail;
        struct rte_mbuf *frames[QUEUE_FRAMES];
} queues[2];

static struct {
        uint64_t twice;
        uint16_t sequences[PEERS][REMEMBERED_PINGS];
} *deliveries;

static void push(struct queue *queue, struct rte_mbuf *packet)
{
        if (queue->head - queue->tail < QUEUE_FRAMES)
                queue->frames[queue->head++ % QUEUE_FRAMES] = packet;
        else
                rte_pktmbuf_free(packet);
}

static struct rte_ipv4_hdr *ip_of(const struct rte_mbuf *packet)
{
        return rte_pktmbuf_mtod_offset(packet, struct rte_ipv4_hdr *, IP_AT);
}

static struct rte_udp_hdr *udp_of(const struct rte_mbuf *packet)
{
        return rte_pktmbuf_mtod_offset(packet, struct rte_udp_hdr *, UDP_AT);
}

static bool carries(const struct rte_mbuf *packet, uint8_t protocol)
{
        return packet->data_len >= PAYLOAD_AT && ip_of(packet)->next_proto_id == protocol &&
                rte_pktmbuf_mtod(packet, struct rte_ether_hdr *)->ether_type == htons(RTE_ETHER_TYPE_IPV4);
}

static bool is_to_port(const struct rte_mbuf *packet, uint16_t port)
{
        return carries(packet, IPPROTO_UDP) && udp_of(packet)->dst_port == htons(port);
}

static uint32_t payload_length(const struct rte_mbuf *packet)
{
        return ntohs(udp_of(packet)->dgram_len) - sizeof(struct rte_udp_hdr);
}

static void append(struct rte_mbuf *packet, const void *bytes, uint16_t length)
{
        memcpy(rte_pktmbuf_append(packet, length), bytes, length);
}

/* Returns a new datagram without a payload, and with the headers of `model`. */
static struct rte_mbuf *begin_datagram(const struct rte_mbuf *model)
{
        struct rte_mbuf *packet = rte_pktmbuf_alloc(pool);
        if (packet)
                append(packet, rte_pktmbuf_mtod(model, void *), PAYLOAD_AT);
        return packet;
}

static void finish_datagram(struct rte_mbuf *packet, uint16_t port)
{
        *udp_of(packet) = (struct rte_udp_hdr){ htons(port), htons(port), htons(packet->data_len - UDP_AT), 0 };
        ip_of(packet)->total_length = htons(packet->data_len - IP_AT);
        ip_of(packet)->hdr_checksum = 0;
        ip_of(packet)->hdr_checksum = rte_ipv4_cksum(ip_of(packet));
}

static void unpack(struct rte_mbuf *bundle)
{
        const uint8_t *at = rte_pktmbuf_mtod_offset(bundle, const uint8_t *, PAYLOAD_AT);
        const uint8_t *end = at + RTE_MIN(payload_length(bundle), (uint32_t)bundle->data_len - PAYLOAD_AT);
        for (; at + ENTRY_HEADER <= end && at + ENTRY_HEADER + at[1] <= end; at += ENTRY_HEADER + at[1]) {
                struct rte_mbuf *packet = begin_datagram(bundle);
                if (!packet)
                        break;
                append(packet, at + ENTRY_HEADER, at[1]);
                ip_of(packet)->src_addr = htonl(OUTER | at[0]);
                finish_datagram(packet, PORT_ESP);
                push(&queues[0], packet);
        }
        rte_pktmbuf_free(bundle);
}

static uint16_t receive(unsigned port, void *ring, struct rte_mbuf **packets, uint16_t room)
{
        struct queue *queue = &queues[port];
        /* Real frames pass through the queue too, so that IKE does not overtake ESP. */
        while (queue->head - queue->tail < room) {
                struct rte_mbuf *real[BURST];
                uint16_t count = port_receive[port](ring, real, BURST);
                for (uint16_t i = 0; i < count; i++)
                        if (port == 0 && is_to_port(real[i], PORT_BUNDLES))
                                unpack(real[i]);
                        else
                                push(queue, real[i]);
                if (count < BURST)
                        break;
        }
        uint16_t count = RTE_MIN(queue->head - queue->tail, (uint64_t)room);
        for (uint16_t i = 0; i < count; i++)
                packets[i] = queue->frames[queue->tail++ % QUEUE_FRAMES];
        return count;
}

static bool is_outer(rte_be32_t address) { return ntohl(address) >> 4 == OUTER >> 4; }

/* A member sends ESP from a peer when it relays frames in a switchover. */
static rte_be32_t peer_of(const struct rte_mbuf *packet)
{
        return is_outer(ip_of(packet)->dst_addr) ? ip_of(packet)->dst_addr : ip_of(packet)->src_addr;
}

static bool is_esp_of_peer(const struct rte_mbuf *packet)
{
        return is_to_port(packet, PORT_ESP) && is_outer(peer_of(packet)) &&
                payload_length(packet) <= UINT8_MAX && *rte_pktmbuf_mtod_offset(packet, unaligned_uint32_t *, PAYLOAD_AT);
}

static bool is_ping_from_peer(const struct rte_mbuf *packet)
{
        return carries(packet, IPPROTO_ICMP) && ntohl(ip_of(packet)->src_addr) >> 18 == INNER >> 18;
}

/* Sends as many of the packets as fit in one bundle, and returns their number. */
static uint16_t send_bundle(void *ring, struct rte_mbuf **packets, uint16_t count)
{
        struct rte_mbuf *bundle = begin_datagram(packets[0]);
        uint16_t taken = 0;
        if (!bundle)
                return 0;
        for (; taken < count && bundle->data_len + ENTRY_HEADER + payload_length(packets[taken]) <= IP_AT + RTE_ETHER_MTU; taken++) {
                if (is_outer(ip_of(packets[taken])->dst_addr) != is_outer(ip_of(bundle)->dst_addr))
                        break;
                const uint8_t header[ENTRY_HEADER] = { ntohl(peer_of(packets[taken])), payload_length(packets[taken]) };
                append(bundle, header, sizeof header);
                append(bundle, rte_pktmbuf_mtod_offset(packets[taken], void *, PAYLOAD_AT), header[1]);
        }
        finish_datagram(bundle, PORT_BUNDLES);
        if (port_send[0](ring, &bundle, 1) == 0) {
                rte_pktmbuf_free(bundle);
                return 0;
        }
        rte_pktmbuf_free_bulk(packets, taken);
        return taken;
}

static uint16_t reply(struct rte_mbuf **packets, uint16_t count)
{
        for (uint16_t i = 0; i < count; i++) {
                struct rte_ether_hdr *ether = rte_pktmbuf_mtod(packets[i], struct rte_ether_hdr *), request = *ether;
                struct rte_ipv4_hdr *ip = ip_of(packets[i]);
                struct rte_icmp_hdr *icmp = (struct rte_icmp_hdr *)(ip + 1);
                rte_be32_t peer = ip->src_addr;
                uint16_t sequence = ntohs(icmp->icmp_seq_nb);
                uint16_t *last = &deliveries->sequences[ntohl(peer) % PEERS][sequence % REMEMBERED_PINGS];
                if (*last == sequence)
                        deliveries->twice++;
                *last = sequence;
                ether->dst_addr = request.src_addr;
                ether->src_addr = request.dst_addr;
                ip->src_addr = ip->dst_addr;
                ip->dst_addr = peer;
                icmp->icmp_type = ICMP_ECHO_REPLY;
                icmp->icmp_cksum = 0;
                icmp->icmp_cksum = ~rte_raw_cksum(icmp, ntohs(ip->total_length) - sizeof *ip);
                push(&queues[1], packets[i]);
        }
        return count;
}

static uint16_t transmit(unsigned port, void *ring, struct rte_mbuf **packets, uint16_t count)
{
        bool (*is_emulated)(const struct rte_mbuf *) = port == 0 ? is_esp_of_peer : is_ping_from_peer;
        uint16_t done = 0;
        while (done < count) {
                struct rte_mbuf **first = packets + done;
                bool is_real = !is_emulated(*first);
                uint16_t run = 1;
                while (done + run < count && is_emulated(first[run]) != is_real)
                        run++;
                uint16_t sent = is_real ? port_send[port](ring, first, run) :
                        port == 0 ? send_bundle(ring, first, run) : reply(first, run);
                if (sent == 0)
                        break;
                done += sent;
        }
        return done;
}

__attribute__((constructor)) static void map_deliveries(void)
{
        int file = open(getenv("HOLDFAST_DELIVERIES") ?: "", O_RDWR | O_CREAT, 0600);
        if (file < 0 || ftruncate(file, sizeof *deliveries) ||
            (deliveries = mmap(NULL, sizeof *deliveries, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0)) == MAP_FAILED) {
                perror("bundles.so: cannot map the file that HOLDFAST_DELIVERIES names");
                _exit(2);
        }
        close(file);
        /* Page faults must not slow a new owner. */
        madvise(deliveries, sizeof *deliveries, MADV_POPULATE_WRITE);
}

static int sync_slowly(long call, int file)
{
        int delay_ms = atoi(getenv("HOLDFAST_FLUSH_MS") ?: "0");
        if (delay_ms)
                usleep(delay_ms * 1000);
        return syscall(call, file);
}

/* The functions that this library replaces. */

int fdatasync(int file) { return sync_slowly(SYS_fdatasync, file); }
int fsync(int file) { return sync_slowly(SYS_fsync, file); }

static uint16_t receive_0(void *ring, struct rte_mbuf **packets, uint16_t room) { return receive(0, ring, packets, room); }
static uint16_t receive_1(void *ring, struct rte_mbuf **packets, uint16_t room) { return receive(1, ring, packets, room); }
static uint16_t send_0(void *ring, struct rte_mbuf **packets, uint16_t count) { return transmit(0, ring, packets, count); }
static uint16_t send_1(void *ring, struct rte_mbuf **packets, uint16_t count) { return transmit(1, ring, packets, count); }

int rte_eth_rx_queue_setup(uint16_t port, uint16_t queue, uint16_t descriptors, unsigned socket,
                           const struct rte_eth_rxconf *options, struct rte_mempool *buffers)
{
        __typeof__(rte_eth_rx_queue_setup) *set_up = dlsym(RTLD_NEXT, "rte_eth_rx_queue_setup");
        pool = buffers;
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
        return code;
}
