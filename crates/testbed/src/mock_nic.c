/* Makes virtual DPDK ports behave like physical NICs, including their faults. It is preloaded into a program that uses
 * the system's DPDK, and mock_nic.rs controls it.
 *
 * The directory that HOLDFAST_MOCK_NIC names has empty files that are called "PORT WORD NUMBER":
 *   orders/    faults that begin now; the file is removed when the fault is in force
 *   lasting/   faults that begin whenever the port starts
 *   quirks/    properties of the NIC and its driver
 * These files get a line with the port's name:
 *   starts     for each start
 *   resets     when its driver begins a reset
 *   filters    for each unicast filter that is added
 *   misuses    for each reset during which the port is polled */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <linux/if_packet.h>
#include <pthread.h>
#include <rte_ethdev.h>
#include <rte_flow.h>
#include <rte_version.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <sys/socket.h>
#include <unistd.h>

/* DPDK exports these to its drivers, but does not install their header. */
void *rte_eth_dev_allocated(const char *name);
int rte_eth_dev_callback_process(void *device, enum rte_eth_event_type event, void *answer);

#define REAL(function) ((typeof(&function))dlsym(RTLD_NEXT, #function))

enum { QUEUES_MAX = 32, WAITING_MAX = 512, KEY_BYTES = 40, TABLE_ENTRIES = 128, FILTERS_MAX = 4, DESCRIPTORS_MAX = 1024 };
enum { FILE_POLL_US = 20000 };

struct queue {
	struct port *port;
	void *real_rx, *real_tx;
	bool tx_is_stuck, tx_is_silent, rx_is_stuck;
	/* The received frames that RSS has assigned to this queue. */
	struct rte_mbuf *waiting[WAITING_MAX];
	unsigned count;
};

/* The state that a port loses when it starts. */
struct state {
	bool was_reset, link_is_down, has_rss, filters, drops_multicast;
	unsigned frame_min, frame_max;
	uint8_t key[KEY_BYTES];
	uint16_t table[TABLE_ENTRIES];
	bool vlans[RTE_ETHER_MAX_VLAN_ID + 1];
	struct rte_ether_addr macs[FILTERS_MAX];
	struct queue queues[QUEUES_MAX];
};

static struct port {
	pthread_mutex_t lock;
	eth_rx_burst_t real_rx;
	eth_tx_burst_t real_tx;
	void *handles[QUEUES_MAX];
	bool has_started, may_filter_vlans;
	/* Whether a reset runs, and no poll has been recorded for it yet. */
	_Atomic bool forbids_polls;
	_Atomic uint64_t missed;
	struct state now;
} ports[RTE_MAX_ETHPORTS];

struct entry {
	const char *file;
	uint16_t port;
	char word[32];
	int number;
};

static const char *path_of(const char *name)
{
	static __thread char path[PATH_MAX];

	snprintf(path, sizeof(path), "%s/%s", getenv("HOLDFAST_MOCK_NIC"), name);
	return path;
}

/* Reads the next entry that names a port of this process. Closes the directory at its end. */
static bool next_entry(DIR *directory, struct entry *entry)
{
	struct dirent *file;
	char name[64];

	if (directory == NULL)
		return false;
	while ((file = readdir(directory)) != NULL) {
		entry->file = file->d_name;
		if (sscanf(file->d_name, "%63s %31s %d", name, entry->word, &entry->number) == 3 &&
		    rte_eth_dev_get_port_by_name(name, &entry->port) == 0)
			return true;
	}
	closedir(directory);
	return false;
}

/* Returns the number of a quirk, or 0 if the port does not have the quirk. */
static int quirk(uint16_t id, const char *word)
{
	struct entry entry;
	int number = 0;

	for (DIR *quirks = opendir(path_of("quirks")); next_entry(quirks, &entry);)
		if (entry.port == id && strcmp(entry.word, word) == 0)
			number = entry.number;
	return number;
}

static void record(uint16_t id, const char *list)
{
	char name[RTE_ETH_NAME_MAX_LEN];
	FILE *file;

	if (rte_eth_dev_get_name_by_port(id, name) == 0 && (file = fopen(path_of(list), "a")) != NULL) {
		fprintf(file, "%s\n", name);
		fclose(file);
	}
}

static void wait_for_mailbox(uint16_t id)
{
	usleep(1000 * quirk(id, "slow-mailbox"));
}

/* A bond would program its links' RSS with calls that this file does not imitate. */
static bool offers_rss(void)
{
	char name[RTE_ETH_NAME_MAX_LEN];
	uint16_t id;

	RTE_ETH_FOREACH_DEV(id)
		if (rte_eth_dev_get_name_by_port(id, name) == 0 && strstr(name, "net_bonding") == name)
			return false;
	return true;
}

static unsigned word_at(const uint8_t *bytes)
{
	return bytes[0] << 8 | bytes[1];
}

static uint32_t toeplitz(const uint8_t *key, const uint8_t *input, unsigned bytes)
{
	uint32_t hash = 0, window = word_at(key) << 16 | word_at(key + 2);

	for (unsigned bit = 0; bit < 8 * bytes; bit++) {
		unsigned mask = 0x80 >> bit % 8;

		if (input[bit / 8] & mask)
			hash ^= window;
		window = window << 1 | ((key[4 + bit / 8] & mask) != 0);
	}
	return hash;
}

/* Chooses a frame's queue. As on hardware, frames without IP arrive on queue 0. */
static struct queue *queue_for(struct queue *polled, const uint8_t *frame)
{
	struct state *now = &polled->port->now;
	const uint8_t *ip = frame + (word_at(frame + 12) == RTE_ETHER_TYPE_VLAN ? 18 : 14);
	bool is_v4 = word_at(ip - 2) == RTE_ETHER_TYPE_IPV4;
	unsigned protocol = ip[is_v4 ? 9 : 6], bytes = is_v4 ? 8 : 32;

	if (!is_v4 && word_at(ip - 2) != RTE_ETHER_TYPE_IPV6)
		return &now->queues[0];
	if (!now->has_rss)
		return polled;

	/* Without IP options, the ports follow the addresses. */
	if (protocol == IPPROTO_UDP || protocol == IPPROTO_TCP)
		bytes += 4;
	return &now->queues[now->table[toeplitz(now->key, ip + (is_v4 ? 12 : 8), bytes) % TABLE_ENTRIES]];
}

static struct rte_ether_addr *find_filter(struct state *now, const void *mac)
{
	for (int at = 0; at < FILTERS_MAX; at++)
		if (memcmp(&now->macs[at], mac, RTE_ETHER_ADDR_LEN) == 0)
			return &now->macs[at];
	return NULL;
}

static bool accepts(struct state *now, const uint8_t *frame, unsigned bytes)
{
	bool is_tagged = word_at(frame + 12) == RTE_ETHER_TYPE_VLAN;

	if (now->was_reset || now->link_is_down || (now->frame_max != 0 && bytes > now->frame_max))
		return false;
	if (now->filters && is_tagged && !now->vlans[word_at(frame + 14) & RTE_ETHER_MAX_VLAN_ID])
		return false;
	if (frame[0] & RTE_ETHER_GROUP_ADDR)
		return frame[0] == 0xff || !now->drops_multicast;
	return !now->filters || find_filter(now, frame) != NULL;
}

static uint16_t receive(void *handle, struct rte_mbuf **frames, uint16_t room)
{
	struct queue *queue = handle;
	struct port *port = queue->port;
	unsigned count = port->real_rx(queue->real_rx, frames, room);

	/* A real driver frees its queues in a reset. */
	if (atomic_exchange(&port->forbids_polls, false))
		record(port - ports, "misuses");

	pthread_mutex_lock(&port->lock);
	for (unsigned at = 0; at < count; at++) {
		const uint8_t *frame = rte_pktmbuf_mtod(frames[at], const uint8_t *);
		bool is_accepted = accepts(&port->now, frame, frames[at]->pkt_len);
		struct queue *chosen = queue_for(queue, frame);

		if (is_accepted && !chosen->rx_is_stuck && chosen->count < WAITING_MAX) {
			chosen->waiting[chosen->count++] = frames[at];
		} else {
			port->missed += is_accepted;
			rte_pktmbuf_free_bulk(&frames[at], 1);
		}
	}

	count = RTE_MIN(queue->count, room);
	queue->count -= count;
	memcpy(frames, queue->waiting, count * sizeof(*frames));
	memmove(queue->waiting, queue->waiting + count, queue->count * sizeof(*frames));
	pthread_mutex_unlock(&port->lock);
	return count;
}

static uint16_t transmit(void *handle, struct rte_mbuf **frames, uint16_t count)
{
	struct queue *queue = handle;
	struct port *port = queue->port;
	bool refuses, discards;

	pthread_mutex_lock(&port->lock);
	refuses = queue->tx_is_stuck || port->now.was_reset;
	discards = queue->tx_is_silent || port->now.link_is_down;
	pthread_mutex_unlock(&port->lock);
	if (refuses)
		return 0;
	if (!discards && port->now.frame_min == 0)
		return port->real_tx(queue->real_tx, frames, count);

	for (uint16_t at = 0; at < count; at++) {
		if (discards || frames[at]->pkt_len < port->now.frame_min)
			rte_pktmbuf_free_bulk(&frames[at], 1);
		else if (port->real_tx(queue->real_tx, &frames[at], 1) == 0)
			return at;
	}
	return count;
}

static void raise_event(uint16_t id, enum rte_eth_event_type event)
{
	char name[RTE_ETH_NAME_MAX_LEN];

	if (rte_eth_dev_get_name_by_port(id, name) == 0)
		rte_eth_dev_callback_process(rte_eth_dev_allocated(name), event, NULL);
}

static void begin_fault(const struct entry *fault)
{
	struct port *port = &ports[fault->port];
	struct queue *queue = &port->now.queues[fault->number % QUEUES_MAX];
	bool is_reset = strcmp(fault->word, "reset") == 0, is_link_loss = strcmp(fault->word, "link-down") == 0;

	pthread_mutex_lock(&port->lock);
	queue->tx_is_stuck |= strcmp(fault->word, "stuck-tx") == 0;
	queue->tx_is_silent |= strcmp(fault->word, "silent-tx") == 0;
	queue->rx_is_stuck |= strcmp(fault->word, "stuck-rx") == 0;
	port->now.was_reset |= is_reset;
	port->now.link_is_down |= is_link_loss;
	pthread_mutex_unlock(&port->lock);

	if (is_reset || is_link_loss)
		raise_event(fault->port, is_reset ? RTE_ETH_EVENT_INTR_RESET : RTE_ETH_EVENT_INTR_LSC);
}

static void *take_orders(void *unused)
{
	struct entry order;

	for (;; usleep(FILE_POLL_US))
		for (DIR *orders = opendir(path_of("orders")); next_entry(orders, &order);) {
			begin_fault(&order);
			unlinkat(dirfd(orders), order.file, 0);
		}
	return unused;
}

static void start_thread(void)
{
	pthread_t thread;

	pthread_create(&thread, NULL, take_orders, NULL);
}

/* Resets the state of a port that has just started, and inserts the mock into its packet path. */
static void take_over(uint16_t id)
{
	struct rte_eth_fp_ops *path = &rte_eth_fp_ops[id];
	struct port *port = &ports[id];
	struct state *now = &port->now;
	struct rte_eth_dev_info info;

	if (rte_eth_dev_info_get(id, &info) != 0 || info.nb_rx_queues > QUEUES_MAX)
		abort();
	for (int at = 0; at < QUEUES_MAX; at++)
		rte_pktmbuf_free_bulk(now->queues[at].waiting, now->queues[at].count);
	memset(now, 0, sizeof(*now));

	now->has_rss = offers_rss();
	now->filters = quirk(id, "net_ixgbe_vf");
	now->drops_multicast = quirk(id, "drops-multicast");
	now->frame_min = quirk(id, "frame-min");
	now->frame_max = quirk(id, "frame-max");
	now->vlans[0] = true;
	rte_eth_macaddr_get(id, &now->macs[0]);
	for (int at = 0; at < KEY_BYTES; at++)
		now->key[at] = 37 * at + 11;
	for (int at = 0; at < TABLE_ENTRIES; at++)
		now->table[at] = at % info.nb_rx_queues;

	for (int at = 0; at < info.nb_rx_queues; at++) {
		now->queues[at] = (struct queue){ port, path->rxq.data[at], path->txq.data[at] };
		port->handles[at] = &now->queues[at];
	}
	port->real_rx = path->rx_pkt_burst;
	port->real_tx = path->tx_pkt_burst;
	port->has_started = true;
	path->rx_pkt_burst = receive;
	path->tx_pkt_burst = transmit;
	path->rxq.data = path->txq.data = port->handles;
}

int rte_eth_dev_start(uint16_t id)
{
	static pthread_once_t once = PTHREAD_ONCE_INIT;
	struct entry fault;
	int code = ports[id].has_started && quirk(id, "refuses-restart") ? -EIO : REAL(rte_eth_dev_start)(id);

	if (code != 0 || rte_eth_fp_ops[id].rx_pkt_burst == receive)
		return code;

	pthread_mutex_lock(&ports[id].lock);
	take_over(id);
	pthread_mutex_unlock(&ports[id].lock);
	for (DIR *lasting = opendir(path_of("lasting")); next_entry(lasting, &fault);)
		if (fault.port == id)
			begin_fault(&fault);

	record(id, "starts");
	return pthread_once(&once, start_thread);
}

int rte_eth_dev_reset(uint16_t id)
{
	ports[id].forbids_polls = true;
	record(id, "resets");
	while (quirk(id, "hangs-in-reset"))
		usleep(FILE_POLL_US);
	ports[id].forbids_polls = false;

	/* The watchdog of iavf also reports a reset that the driver itself has asked for. */
	raise_event(id, RTE_ETH_EVENT_INTR_RESET);
	return rte_eth_dev_stop(id);
}

static const char *imitated_driver(uint16_t id)
{
	static const char *const names[] = { "net_bnxt", "net_ice", "net_ixgbe", "net_ixgbe_vf" };

	for (unsigned at = 0; at < RTE_DIM(names); at++)
		if (quirk(id, names[at]))
			return names[at];
	return NULL;
}

int rte_eth_dev_info_get(uint16_t id, struct rte_eth_dev_info *info)
{
	int code = REAL(rte_eth_dev_info_get)(id, info);

	info->driver_name = imitated_driver(id) ?: info->driver_name;
	if (offers_rss()) {
		info->flow_type_rss_offloads = RTE_ETH_RSS_IP | RTE_ETH_RSS_UDP | RTE_ETH_RSS_TCP;
		info->hash_key_size = KEY_BYTES;
		info->reta_size = TABLE_ENTRIES;
	}
	return code;
}

int rte_eth_dev_fw_version_get(uint16_t id, char *version, size_t room)
{
	snprintf(version, room, "mock 1.0");
	return 0;
}

int rte_eth_dev_configure(uint16_t id, uint16_t rx_queues, uint16_t tx_queues, const struct rte_eth_conf *asked)
{
	struct rte_eth_conf conf = *asked;

	ports[id].may_filter_vlans = conf.rxmode.offloads & RTE_ETH_RX_OFFLOAD_VLAN_FILTER;
	conf.rxmode.offloads &= ~RTE_ETH_RX_OFFLOAD_VLAN_FILTER;
	conf.rxmode.mq_mode = RTE_ETH_MQ_RX_NONE;
	conf.rx_adv_conf.rss_conf.rss_hf = 0;
	return REAL(rte_eth_dev_configure)(id, rx_queues, tx_queues, &conf);
}

int rte_eth_dev_rss_hash_update(uint16_t id, struct rte_eth_rss_conf *conf)
{
	if (!quirk(id, "ignores-rss-key"))
		memcpy(ports[id].now.key, conf->rss_key, KEY_BYTES);
	return 0;
}

int rte_eth_dev_rss_reta_update(uint16_t id, struct rte_eth_rss_reta_entry64 *groups, uint16_t entries)
{
	if (entries != TABLE_ENTRIES)
		return -EINVAL;
	for (int at = 0; at < entries; at++)
		ports[id].now.table[at] = groups[at / RTE_ETH_RETA_GROUP_SIZE].reta[at % RTE_ETH_RETA_GROUP_SIZE];
	return 0;
}

struct rte_flow *rte_flow_create(uint16_t id, const struct rte_flow_attr *attributes, const struct rte_flow_item pattern[],
	const struct rte_flow_action actions[], struct rte_flow_error *error)
{
	if (quirk(id, "ignores-flow-rules"))
		return (struct rte_flow *)&ports[id];
	return REAL(rte_flow_create)(id, attributes, pattern, actions, error);
}

int rte_flow_destroy(uint16_t id, struct rte_flow *rule, struct rte_flow_error *error)
{
	return rule == (struct rte_flow *)&ports[id] ? 0 : REAL(rte_flow_destroy)(id, rule, error);
}

int rte_eth_dev_set_vlan_offload(uint16_t id, int offloads)
{
	ports[id].may_filter_vlans = offloads & RTE_ETH_VLAN_FILTER_OFFLOAD;
	return 0;
}

int rte_eth_dev_vlan_filter(uint16_t id, uint16_t vlan, int on)
{
	if (!ports[id].may_filter_vlans)
		return -ENOSYS;
	ports[id].now.vlans[vlan] = on && !quirk(id, "untrusted");
	return 0;
}

static int replace_filter(uint16_t id, const struct rte_ether_addr *old, const struct rte_ether_addr *new)
{
	struct rte_ether_addr *filter;

	wait_for_mailbox(id);
	if (quirk(id, "untrusted"))
		return 0;

	pthread_mutex_lock(&ports[id].lock);
	filter = find_filter(&ports[id].now, old);
	if (filter != NULL)
		*filter = *new;
	pthread_mutex_unlock(&ports[id].lock);
	return 0;
}

int rte_eth_dev_mac_addr_add(uint16_t id, struct rte_ether_addr *mac, uint32_t pool)
{
	if (rte_is_multicast_ether_addr(mac) || find_filter(&ports[id].now, mac) != NULL)
		return 0;

	record(id, "filters");
	return replace_filter(id, &(struct rte_ether_addr){ 0 }, mac);
}

int rte_eth_dev_mac_addr_remove(uint16_t id, struct rte_ether_addr *mac)
{
	return replace_filter(id, mac, &(struct rte_ether_addr){ 0 });
}

int rte_eth_link_get_nowait(uint16_t id, struct rte_eth_link *link)
{
	int code = REAL(rte_eth_link_get_nowait)(id, link);

	if (ports[id].now.link_is_down)
		link->link_status = RTE_ETH_LINK_DOWN;
	return code;
}

/* Counts the overflows of a port's packet sockets, which Holdfast reads only under the driver's real name. */
static void collect_socket_drops(uint16_t id)
{
	struct rte_eth_dev_info info;

	if (rte_eth_dev_info_get(id, &info) != 0)
		return;
	for (int fd = 0; fd < DESCRIPTORS_MAX; fd++) {
		struct sockaddr_ll address;
		struct tpacket_stats stats;

		if (getsockname(fd, (struct sockaddr *)&address, &(socklen_t){ sizeof(address) }) == 0 &&
		    address.sll_family == AF_PACKET && address.sll_ifindex == (int)info.if_index &&
		    getsockopt(fd, SOL_PACKET, PACKET_STATISTICS, &stats, &(socklen_t){ sizeof(stats) }) == 0)
			ports[id].missed += stats.tp_drops;
	}
}

int rte_eth_stats_get(uint16_t id, struct rte_eth_stats *stats)
{
	int code;

	wait_for_mailbox(id);
	if (imitated_driver(id) != NULL)
		collect_socket_drops(id);

	code = REAL(rte_eth_stats_get)(id, stats);
	if (!quirk(id, "net_ixgbe") && !quirk(id, "net_ixgbe_vf"))
		stats->imissed += ports[id].missed;
#if RTE_VERSION < RTE_VERSION_NUM(25, 11, 0, 0)
	if (quirk(id, "net_ixgbe"))
		stats->q_errors[0] += ports[id].missed;
#endif
	return code;
}

/* From DPDK 25.11, the queues' errors are extended statistics. */
int rte_eth_xstats_get_by_id(uint16_t id, const uint64_t *ids, uint64_t *values, unsigned count)
{
	int code = REAL(rte_eth_xstats_get_by_id)(id, ids, values, count);
	uint64_t first_queue;

	if (ids == NULL || !quirk(id, "net_ixgbe") || rte_eth_xstats_get_id_by_name(id, "rx_q0_errors", &first_queue) != 0)
		return code;
	for (int at = 0; at < code; at++)
		if (ids[at] == first_queue)
			values[at] += ports[id].missed;
	return code;
}
