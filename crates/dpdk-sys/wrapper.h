/* The parts of DPDK that Holdfast uses.
 *
 * DPDK's fast path is static inline and some of its structures change between releases (bit fields,
 * anonymous unions, thread-local errno). Rust sees neither: bursts become functions, mbuf fields
 * become offsets taken from the installed headers, and configuration is reduced to the few
 * functions at the end. So the bindings hold for any release these headers compile with.
 */
#ifndef HOLDFAST_DPDK_WRAPPER_H
#define HOLDFAST_DPDK_WRAPPER_H

/* Included first, because every other header needs it and pkg-config only passes it as -include. */
#include <rte_config.h>

#include <linux/if_packet.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include <rte_eal.h>
#include <rte_errno.h>
#include <rte_eth_bond.h>
#include <rte_eth_bond_8023ad.h>
#include <rte_ethdev.h>
#include <rte_flow.h>
#include <rte_lcore.h>
#include <rte_log.h>
#include <rte_mbuf.h>
#include <rte_mbuf_pool_ops.h>
#include <rte_mempool.h>
#include <rte_memzone.h>
#include <rte_timer.h>
#include <rte_version.h>

/* The offsets of the fields of an mbuf, in bytes. */
enum holdfast_mbuf_offset {
	HOLDFAST_MBUF_BUF_ADDR = offsetof(struct rte_mbuf, buf_addr),
	HOLDFAST_MBUF_BUF_LEN = offsetof(struct rte_mbuf, buf_len),
	HOLDFAST_MBUF_DATA_OFF = offsetof(struct rte_mbuf, data_off),
	HOLDFAST_MBUF_DATA_LEN = offsetof(struct rte_mbuf, data_len),
	HOLDFAST_MBUF_PKT_LEN = offsetof(struct rte_mbuf, pkt_len),
	HOLDFAST_MBUF_NB_SEGS = offsetof(struct rte_mbuf, nb_segs),
};

/* Returns this thread's rte_errno. */
static inline int
holdfast_errno(void)
{
	return rte_errno;
}

/* Makes DPDK log to standard error only. Under systemd, DPDK 24.11 otherwise writes to the journal's socket at every
 * start, even with nothing to report, so a stalled journal would keep the member from starting. */
static inline void
holdfast_log_to_stderr(void)
{
	rte_openlog_stream(stderr);
}

/* Copies a multi-segment packet to one buffer, which must have room for all of it. */
static inline void
holdfast_mbuf_copy(const struct rte_mbuf *mbuf, uint8_t *to)
{
	for (; mbuf != NULL; mbuf = mbuf->next) {
		memcpy(to, rte_pktmbuf_mtod(mbuf, const void *), mbuf->data_len);
		to += mbuf->data_len;
	}
}

/* Names the driver for pools of mbufs. Packets that wait for a majority overflow a thread's cache. DPDK's default, a
 * ring, would then hand out every buffer of the pool in turn, none of which is in a CPU cache. A stack reuses the
 * latest. It has a spinlock, which a thread takes only to refill or flush its cache, so a pool without caches keeps the
 * default. So does a platform with pools in hardware. */
static inline const char *
holdfast_pool_driver(unsigned int cache)
{
	uint32_t index;

	if (cache == 0 || rte_mbuf_platform_mempool_ops() != NULL)
		return rte_mbuf_best_mempool_ops();
	for (index = 0; index < rte_mempool_ops_table.num_ops; index++)
		if (strcmp(rte_mempool_get_ops(index)->name, "stack") == 0)
			return "stack";
	return rte_mbuf_best_mempool_ops();
}

/* Creates a pool of mbufs that fill one page each, without gaps, in one page-aligned area. Returns NULL and sets
 * rte_errno on failure. The pool must never be freed. */
static inline struct rte_mempool *
holdfast_page_pool_create(const char *name, unsigned int buffers, unsigned int cache, unsigned int page, int node)
{
	const unsigned int flags = RTE_MEMPOOL_F_NO_SPREAD;
	const size_t bytes = (size_t)buffers * page;
	const struct rte_memzone *zone;
	struct rte_mempool_objsz sizes;
	struct rte_mempool *pool;
	int code;

	rte_mempool_calc_obj_size(0, flags, &sizes);
	pool = rte_mempool_create_empty(name, buffers, page - sizes.total_size, cache,
		sizeof(struct rte_pktmbuf_pool_private), node, flags);
	if (pool == NULL)
		return NULL;
	zone = rte_memzone_reserve_aligned(name, bytes, node, 0, page);
	code = zone == NULL ? -rte_errno : rte_mempool_set_ops_byname(pool, holdfast_pool_driver(cache), NULL);
	if (code == 0) {
		rte_pktmbuf_pool_init(pool, NULL);
		code = rte_mempool_populate_virt(pool, (char *)zone->addr, bytes, page, NULL, NULL);
	}
	if (code != (int)buffers) {
		rte_mempool_free(pool);
		if (zone != NULL)
			rte_memzone_free(zone);
		rte_errno = code < 0 ? -code : ENOMEM;
		return NULL;
	}
	rte_mempool_obj_iter(pool, rte_pktmbuf_init, NULL);
	return pool;
}

/* Finds the port with index `number` among a device's ports. Returns 0 or a negative errno. */
static inline int
holdfast_port_of_device(const char *device, uint16_t number, uint16_t *port)
{
	struct rte_eth_dev_info info;
	uint16_t id;

	RTE_ETH_FOREACH_DEV(id) {
		memset(&info, 0, sizeof(info));
		if (rte_eth_dev_info_get(id, &info) != 0 || info.device == NULL)
			continue;
#if RTE_VERSION >= RTE_VERSION_NUM(22, 11, 0, 0)
		if (strcmp(rte_dev_name(info.device), device) != 0)
#else
		if (strcmp(info.device->name, device) != 0)
#endif
			continue;
		if (number-- == 0) {
			*port = id;
			return 0;
		}
	}
	return -ENODEV;
}

/* Sets up a receive queue with the driver's defaults. With several queues, a full queue drops
 * packets, so that it does not block the NIC's other queues. Returns 0 or a negative errno. */
static inline int
holdfast_port_rx_queue(uint16_t port, uint16_t queue, uint16_t queues, uint16_t descriptors,
	unsigned int node, struct rte_mempool *pool)
{
	struct rte_eth_dev_info info;
	struct rte_eth_rxconf conf;

	memset(&info, 0, sizeof(info));
	if (queues < 2 || rte_eth_dev_info_get(port, &info) != 0)
		return rte_eth_rx_queue_setup(port, queue, descriptors, node, NULL, pool);
	conf = info.default_rxconf;
	conf.rx_drop_en = 1;
	return rte_eth_rx_queue_setup(port, queue, descriptors, node, &conf, pool);
}

/* Returns whether the port has the driver of this name. */
static inline int
holdfast_port_has_driver(uint16_t port, const char *name)
{
	struct rte_eth_dev_info info;

	memset(&info, 0, sizeof(info));
	return rte_eth_dev_info_get(port, &info) == 0 && info.driver_name != NULL &&
		strcmp(info.driver_name, name) == 0;
}

/* Returns the RSS hash types that a port is asked for. RTE_ETH_RSS_ESP is left out: a hash of the SPI would
 * not tell in advance which queue a new SA's packets reach. */
static inline uint64_t
holdfast_rss_types(uint64_t supported)
{
	return supported & (RTE_ETH_RSS_IP | RTE_ETH_RSS_UDP | RTE_ETH_RSS_TCP);
}

/* Configures the port with `queues` receive and transmit queues, with RSS if the port supports it,
 * for packets of up to `mtu` bytes (0 for the port's default). Enables link state and device
 * removal interrupts where they are supported. *max_queues receives the number of queues that the
 * port supports. If *fast_free is set, the function asks for RTE_ETH_TX_OFFLOAD_MBUF_FAST_FREE, or
 * clears *fast_free if the driver lacks it. Returns 0 or a negative errno. */
static inline int
holdfast_port_configure(uint16_t port, uint16_t queues, uint16_t mtu, uint16_t *max_queues,
	int *fast_free)
{
	struct rte_eth_dev_info info;
	struct rte_eth_conf conf;
	int rc;

	memset(&info, 0, sizeof(info));
	rc = rte_eth_dev_info_get(port, &info);
	if (rc != 0)
		return rc;
	*max_queues = RTE_MIN(info.max_rx_queues, info.max_tx_queues);
	memset(&conf, 0, sizeof(conf));
	conf.rxmode.mtu = mtu;
	/* This function's host filters VLANs in any case, and its driver cannot turn the offload on later. */
	if (holdfast_port_has_driver(port, "net_e1000_igb_vf"))
		conf.rxmode.offloads = info.rx_offload_capa & RTE_ETH_RX_OFFLOAD_VLAN_FILTER;
	if (*fast_free)
		conf.txmode.offloads = info.tx_offload_capa & RTE_ETH_TX_OFFLOAD_MBUF_FAST_FREE;
	*fast_free = conf.txmode.offloads != 0;
	conf.rx_adv_conf.rss_conf.rss_hf = holdfast_rss_types(info.flow_type_rss_offloads);
	if (queues > 1 && conf.rx_adv_conf.rss_conf.rss_hf != 0)
		conf.rxmode.mq_mode = RTE_ETH_MQ_RX_RSS;
	else
		conf.rx_adv_conf.rss_conf.rss_hf = 0;
	if (info.dev_flags != NULL) {
		/* vmxnet3 can miss a lost link, and polling it reads only one register. */
		conf.intr_conf.lsc = (*info.dev_flags & RTE_ETH_DEV_INTR_LSC) != 0 &&
			(info.driver_name == NULL || strcmp(info.driver_name, "net_vmxnet3") != 0);
		conf.intr_conf.rmv = (*info.dev_flags & RTE_ETH_DEV_INTR_RMV) != 0;
	}
	rc = rte_eth_dev_configure(port, queues, queues, &conf);
	if (rc == 0 || (conf.intr_conf.lsc == 0 && conf.intr_conf.rmv == 0))
		return rc;
	/* Some drivers advertise interrupts and then fail to set them up. */
	memset(&conf.intr_conf, 0, sizeof(conf.intr_conf));
	return rte_eth_dev_configure(port, queues, queues, &conf);
}

/* Returns how many mbufs at the front may go to a queue that has RTE_ETH_TX_OFFLOAD_MBUF_FAST_FREE and
 * whose buffers come from this pool. Every field that is read lies in the mbuf's first cache line. */
static inline uint16_t
holdfast_mbufs_fast_freeable(struct rte_mbuf *const *mbufs, uint16_t count, const struct rte_mempool *pool)
{
	uint16_t at;

	for (at = 0; at < count; at++) {
		const struct rte_mbuf *mbuf = mbufs[at];

		/* With multi-packet receive queues, mlx5 attaches external buffers. */
		if (unlikely(mbuf->pool != pool || !RTE_MBUF_DIRECT(mbuf)))
			break;
	}
	return at;
}

/* The RSS capabilities of a port. Arrays have IPv4 first and IPv6 second. */
struct holdfast_rss_info {
	uint16_t table_entries;
	uint8_t key_bytes;
	uint8_t hashes_addresses[2];
	uint8_t hashes_udp_ports[2];
};

/* Returns the RSS capabilities of a port, or zeros if it has none or is gone. */
static inline void
holdfast_port_rss_info(uint16_t port, struct holdfast_rss_info *rss)
{
	struct rte_eth_dev_info info;
	uint64_t types;

	memset(rss, 0, sizeof(*rss));
	memset(&info, 0, sizeof(info));
	if (rte_eth_dev_info_get(port, &info) != 0)
		return;
	types = holdfast_rss_types(info.flow_type_rss_offloads);
	rss->table_entries = info.reta_size;
	rss->key_bytes = info.hash_key_size;
	rss->hashes_addresses[0] = (types & (RTE_ETH_RSS_IPV4 | RTE_ETH_RSS_NONFRAG_IPV4_OTHER)) != 0;
	rss->hashes_addresses[1] = (types & (RTE_ETH_RSS_IPV6 | RTE_ETH_RSS_NONFRAG_IPV6_OTHER)) != 0;
	rss->hashes_udp_ports[0] = (types & RTE_ETH_RSS_NONFRAG_IPV4_UDP) != 0;
	rss->hashes_udp_ports[1] = (types & RTE_ETH_RSS_NONFRAG_IPV6_UDP) != 0;
}

/* Sets the RSS key of a started port. Some drivers keep the pointer. 0 or a negative errno. */
static inline int
holdfast_port_rss_key(uint16_t port, uint8_t *key, uint8_t key_bytes)
{
	struct rte_eth_dev_info info;
	struct rte_eth_rss_conf conf;
	int rc;

	memset(&info, 0, sizeof(info));
	rc = rte_eth_dev_info_get(port, &info);
	if (rc != 0)
		return rc;
	memset(&conf, 0, sizeof(conf));
	conf.rss_key = key;
	conf.rss_key_len = key_bytes;
	conf.rss_hf = holdfast_rss_types(info.flow_type_rss_offloads);
	return rte_eth_dev_rss_hash_update(port, &conf);
}

/* Sets the whole RSS redirection table of a started port. 0 or a negative errno. */
static inline int
holdfast_port_rss_table(uint16_t port, const uint16_t *queues, uint16_t entries)
{
	/* The largest table that a driver has, that of ice, has 2048 entries. */
	struct rte_eth_rss_reta_entry64 groups[4096 / RTE_ETH_RETA_GROUP_SIZE];
	uint16_t at;

	if (entries > RTE_DIM(groups) * RTE_ETH_RETA_GROUP_SIZE)
		return -E2BIG;
	memset(groups, 0, sizeof(groups));
	for (at = 0; at < entries; at++) {
		groups[at / RTE_ETH_RETA_GROUP_SIZE].mask |= UINT64_C(1) << (at % RTE_ETH_RETA_GROUP_SIZE);
		groups[at / RTE_ETH_RETA_GROUP_SIZE].reta[at % RTE_ETH_RETA_GROUP_SIZE] = queues[at];
	}
	return rte_eth_dev_rss_reta_update(port, groups, entries);
}

/* The forms of ESP: over IPv4 or IPv6, plain or in UDP (RFC 3948). */
enum holdfast_esp_kind {
	HOLDFAST_ESP_V4,
	HOLDFAST_ESP_V6,
	HOLDFAST_ESP_IN_UDP_V4,
	HOLDFAST_ESP_IN_UDP_V6,
};

/* Installs flow rules that steer one form of ESP to the queue that the low bits of the SPI select.
 * ESP in UDP must arrive on `udp_port`; 0 omits the UDP port from the rules. The number of queues
 * must be a power of two. Returns 0, or a negative errno if the port does not support the rules;
 * then no ESP of this form is steered. */
static inline int
holdfast_port_steer_esp(uint16_t port, uint16_t queues, enum holdfast_esp_kind kind,
	uint16_t udp_port)
{
	struct rte_flow *rules[64];
	struct rte_flow_attr attr = { .ingress = 1 };
	struct rte_flow_item_udp udp = { .hdr.dst_port = rte_cpu_to_be_16(udp_port) };
	struct rte_flow_item_udp udp_mask = { .hdr.dst_port = RTE_BE16(0xffff) };
	struct rte_flow_item_esp esp, esp_mask;
	struct rte_flow_action_queue to;
	struct rte_flow_item pattern[5];
	struct rte_flow_action actions[2];
	struct rte_flow_error error;
	int in_udp = kind == HOLDFAST_ESP_IN_UDP_V4 || kind == HOLDFAST_ESP_IN_UDP_V6;
	int is_v6 = kind == HOLDFAST_ESP_V6 || kind == HOLDFAST_ESP_IN_UDP_V6;
	int items = 0;
	uint16_t queue;

	if (queues == 0 || queues > RTE_DIM(rules) || (queues & (queues - 1)) != 0)
		return -EINVAL;
	memset(pattern, 0, sizeof(pattern));
	memset(actions, 0, sizeof(actions));
	memset(&esp, 0, sizeof(esp));
	memset(&esp_mask, 0, sizeof(esp_mask));
	esp_mask.hdr.spi = rte_cpu_to_be_32(queues - 1);
	pattern[items++].type = RTE_FLOW_ITEM_TYPE_ETH;
	pattern[items++].type = is_v6 ? RTE_FLOW_ITEM_TYPE_IPV6 : RTE_FLOW_ITEM_TYPE_IPV4;
	if (in_udp) {
		if (udp_port != 0) {
			pattern[items].spec = &udp;
			pattern[items].mask = &udp_mask;
		}
		pattern[items++].type = RTE_FLOW_ITEM_TYPE_UDP;
	}
	pattern[items].type = RTE_FLOW_ITEM_TYPE_ESP;
	pattern[items].spec = &esp;
	pattern[items++].mask = &esp_mask;
	pattern[items].type = RTE_FLOW_ITEM_TYPE_END;
	actions[0].type = RTE_FLOW_ACTION_TYPE_QUEUE;
	actions[0].conf = &to;
	actions[1].type = RTE_FLOW_ACTION_TYPE_END;
	for (queue = 0; queue < queues; queue++) {
		esp.hdr.spi = rte_cpu_to_be_32(queue);
		to.index = queue;
		rules[queue] = rte_flow_create(port, &attr, pattern, actions, &error);
		if (rules[queue] == NULL) {
			int rc = rte_errno;

			while (queue-- > 0)
				rte_flow_destroy(port, rules[queue], &error);
			return rc == 0 ? -ENOTSUP : -rc;
		}
	}
	return 0;
}

/* Installs a flow rule that gives the packets for a network to a queue. `address` and `mask` have 16 bytes
 * for IPv6, and 4 otherwise. Returns the rule, or NULL if the port does not support it. */
static inline void *
holdfast_port_steer_network(uint16_t port, int is_v6, const uint8_t *address, const uint8_t *mask,
	uint16_t queue)
{
	struct rte_flow_attr attr = { .ingress = 1 };
	struct rte_flow_item_ipv4 v4[2];
	struct rte_flow_item_ipv6 v6[2];
	struct rte_flow_action_queue to = { .index = queue };
	struct rte_flow_item pattern[] = {
		{ .type = RTE_FLOW_ITEM_TYPE_ETH },
		{ .type = RTE_FLOW_ITEM_TYPE_IPV4, .spec = &v4[0], .mask = &v4[1] },
		{ .type = RTE_FLOW_ITEM_TYPE_END },
	};
	struct rte_flow_action actions[] = {
		{ .type = RTE_FLOW_ACTION_TYPE_QUEUE, .conf = &to },
		{ .type = RTE_FLOW_ACTION_TYPE_END },
	};
	struct rte_flow_error error;

	memset(v4, 0, sizeof(v4));
	memset(v6, 0, sizeof(v6));
	if (is_v6) {
		memcpy(&v6[0].hdr.dst_addr, address, 16);
		memcpy(&v6[1].hdr.dst_addr, mask, 16);
		pattern[1] = (struct rte_flow_item){ .type = RTE_FLOW_ITEM_TYPE_IPV6, .spec = &v6[0], .mask = &v6[1] };
	} else {
		memcpy(&v4[0].hdr.dst_addr, address, 4);
		memcpy(&v4[1].hdr.dst_addr, mask, 4);
	}
	return rte_flow_create(port, &attr, pattern, actions, &error);
}

/* Removes a rule of holdfast_port_steer_network. 0 or a negative errno. */
static inline int
holdfast_port_remove_rule(uint16_t port, void *rule)
{
	struct rte_flow_error error;

	return rte_flow_destroy(port, rule, &error);
}

/* Reads the link state without waiting for the device. Returns 0 or a negative errno. */
static inline int
holdfast_port_link(uint16_t port, int *up, uint32_t *speed_mbps)
{
	struct rte_eth_link link;
	int rc;

	memset(&link, 0, sizeof(link));
	rc = rte_eth_link_get_nowait(port, &link);
	*up = link.link_status == RTE_ETH_LINK_UP;
	*speed_mbps = link.link_speed;
	return rc;
}

/* The counters of a port. */
struct holdfast_counters {
	struct rte_eth_stats port;
	/* The frames lost at the first receive queues. DPDK counts them for no others. */
	uint64_t queue_lost[16];
};

#if RTE_VERSION >= RTE_VERSION_NUM(25, 11, 0, 0)
/* Reads the queues' losses from the extended statistics, where their IDs change with the number of queues. */
static inline int
read_queue_losses(uint16_t port, struct holdfast_counters *counters)
{
	uint64_t ids[RTE_DIM(counters->queue_lost)];
	struct rte_eth_xstat_name *names;
	struct rte_eth_dev_info info;
	char wanted[RTE_ETH_XSTATS_NAME_SIZE];
	unsigned int queues = 0;
	int id, room, rc;

	rc = rte_eth_dev_info_get(port, &info);
	if (rc != 0 || (*info.dev_flags & RTE_ETH_DEV_AUTOFILL_QUEUE_XSTATS) == 0)
		return rc;
	room = rte_eth_xstats_get_names(port, NULL, 0);
	if (room <= 0)
		return room;
	names = calloc(room, sizeof(*names));
	if (names == NULL)
		return -ENOMEM;

	/* DPDK lists the queues in order. */
	rc = rte_eth_xstats_get_names(port, names, room);
	for (id = 0; id < RTE_MIN(rc, room) && queues < RTE_DIM(ids); id++) {
		snprintf(wanted, sizeof(wanted), "rx_q%u_errors", queues);
		if (strcmp(names[id].name, wanted) == 0)
			ids[queues++] = id;
	}
	free(names);

	if (queues > 0)
		rc = rte_eth_xstats_get_by_id(port, ids, counters->queue_lost, queues);
	return RTE_MIN(rc, 0);
}
#else
static inline int
read_queue_losses(uint16_t port __rte_unused, struct holdfast_counters *counters)
{
	memcpy(counters->queue_lost, counters->port.q_errors,
		RTE_MIN(sizeof(counters->queue_lost), sizeof(counters->port.q_errors)));
	return 0;
}
#endif

/* Reads the counters of a started port. Returns 0 or a negative errno. */
static inline int
holdfast_port_counters(uint16_t port, struct holdfast_counters *counters)
{
	int rc;

	memset(counters, 0, sizeof(*counters));
	rc = rte_eth_stats_get(port, &counters->port);
	return rc != 0 ? rc : read_queue_losses(port, counters);
}

/* Removes a port's flow rules, which only some drivers would keep, and stops it. 0 or a negative errno. */
static inline int
holdfast_port_stop(uint16_t port)
{
	struct rte_flow_error error;

	rte_flow_flush(port, &error);
	return rte_eth_dev_stop(port);
}

#if RTE_VERSION < RTE_VERSION_NUM(23, 11, 0, 0)
#define rte_eth_bond_members_get rte_eth_bond_slaves_get
#define rte_eth_bond_member_add rte_eth_bond_slave_add
#define rte_eth_bond_member_remove rte_eth_bond_slave_remove
#define rte_eth_bond_8023ad_member_info rte_eth_bond_8023ad_slave_info
#endif

/* DPDK marked these functions as experimental when it renamed them. */
#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wdeprecated-declarations"

/* Lists the links of a configured bond. Returns their number, which is not positive for any other port. */
static inline int
holdfast_bond_links(uint16_t port, uint16_t *links, uint16_t room)
{
	return holdfast_port_has_driver(port, "net_bonding") ? rte_eth_bond_members_get(port, links, room) : 0;
}

/* Returns whether a bond neither reads nor writes this link while its active link works. */
static inline int
holdfast_bond_link_is_backup(uint16_t bond, uint16_t link)
{
	return rte_eth_bond_mode_get(bond) == BONDING_MODE_ACTIVE_BACKUP && rte_eth_bond_primary_get(bond) != link;
}

/* Returns whether a bond's link is up and, with LACP, may send. */
static inline int
holdfast_bond_link_works(uint16_t bond, uint16_t link)
{
	struct rte_eth_bond_8023ad_member_info lacp;
	uint32_t speed;
	int up;

	if (holdfast_port_link(link, &up, &speed) != 0 || !up)
		return 0;
	if (rte_eth_bond_mode_get(bond) != BONDING_MODE_8023AD)
		return 1;
	return rte_eth_bond_8023ad_member_info(bond, link, &lacp) == 0 && (lacp.actor_state & STATE_DISTRIBUTING) != 0;
}

/* Gives a link the receive modes of its bond, which the bond passes on only at a link event. */
static inline void
holdfast_bond_copy_modes(uint16_t bond, uint16_t link)
{
	if (rte_eth_promiscuous_get(bond) == 1)
		rte_eth_promiscuous_enable(link);
	if (rte_eth_allmulticast_get(bond) == 1)
		rte_eth_allmulticast_enable(link);
}

/* Takes a link out of a bond that has another one. Returns 0 or a negative errno. */
static inline int
holdfast_bond_detach(uint16_t bond, uint16_t link)
{
	struct rte_ether_addr mac;

	if (rte_eth_macaddr_get(bond, &mac) != 0 || rte_eth_bond_member_remove(bond, link) != 0)
		return -EIO;
	/* At its next start, the bond would otherwise look for its address at the missing link. */
	rte_eth_bond_mac_address_set(bond, &mac);
	/* Without a link that is up, the bond reads from its first primary, even if that has left and is being reset. */
	if (rte_eth_bond_mode_get(bond) == BONDING_MODE_ACTIVE_BACKUP)
		rte_eth_bond_primary_set(bond, rte_eth_bond_primary_get(bond));
	holdfast_bond_copy_modes(bond, rte_eth_bond_primary_get(bond));
	return 0;
}

/* Adds a link to a bond, which configures and starts it. Returns 0 or a negative errno. */
static inline int
holdfast_bond_attach(uint16_t bond, uint16_t link)
{
	if (rte_eth_bond_member_add(bond, link) != 0)
		return -EIO;
	if (!holdfast_bond_link_is_backup(bond, link))
		holdfast_bond_copy_modes(bond, link);
	return 0;
}

#pragma GCC diagnostic pop

/* Runs the due timers that drivers have started on this thread. It does nothing unless a driver has set up the
 * timer library. */
static inline void
holdfast_run_timers(void)
{
	if (rte_lcore_id() < RTE_MAX_LCORE)
		rte_timer_manage();
}

/* Returns the index of the kernel interface under the net_af_packet port of this name, or 0 for any other name. */
static inline unsigned int
holdfast_packet_port_interface(const char *name)
{
	struct rte_eth_dev_info info;
	uint16_t port;

	memset(&info, 0, sizeof(info));
	if (rte_eth_dev_get_port_by_name(name, &port) != 0 || rte_eth_dev_info_get(port, &info) != 0)
		return 0;
	return info.driver_name != NULL && strcmp(info.driver_name, "net_af_packet") == 0 ? info.if_index : 0;
}

/* Returns the index of the interface that a packet socket is bound to, or 0 for any other descriptor. */
static inline unsigned int
holdfast_packet_socket_interface(int fd)
{
	struct sockaddr_ll address;
	socklen_t length = sizeof(address);

	memset(&address, 0, sizeof(address));
	if (getsockname(fd, (struct sockaddr *)&address, &length) != 0 || address.sll_family != AF_PACKET)
		return 0;
	return address.sll_ifindex;
}

/* Returns the number of frames that a packet socket has dropped since the previous call. */
static inline unsigned int
holdfast_packet_socket_drops(int fd)
{
	struct tpacket_stats stats;
	socklen_t length = sizeof(stats);

	return getsockopt(fd, SOL_PACKET, PACKET_STATISTICS, &stats, &length) == 0 ? stats.tp_drops : 0;
}

/* The description that a driver gives of itself. */
struct holdfast_driver_info {
	char name[64];
	char firmware[128];
	uint16_t queues_max;
};

/* Describes a port's driver. Whatever the driver does not report is empty. */
static inline void
holdfast_port_driver_info(uint16_t port, struct holdfast_driver_info *driver)
{
	struct rte_eth_dev_info info;

	memset(driver, 0, sizeof(*driver));
	memset(&info, 0, sizeof(info));
	if (rte_eth_dev_info_get(port, &info) == 0 && info.driver_name != NULL)
		snprintf(driver->name, sizeof(driver->name), "%s", info.driver_name);
	if (rte_eth_dev_fw_version_get(port, driver->firmware, sizeof(driver->firmware)) < 0)
		driver->firmware[0] = 0;
	driver->queues_max = RTE_MIN(info.max_rx_queues, info.max_tx_queues);
}

/* Turns a started port's VLAN filter on, and lets a VLAN pass. Returns 0 or a negative errno. */
static inline int
holdfast_port_add_vlan(uint16_t port, uint16_t vlan)
{
	int rc = rte_eth_dev_set_vlan_offload(port, RTE_ETH_VLAN_FILTER_OFFLOAD);

	return rc != 0 ? rc : rte_eth_dev_vlan_filter(port, vlan, 1);
}

/* Fills short frames with zeros up to Ethernet's minimum. This is a transmit callback. */
static inline uint16_t
pad_frames(uint16_t port, uint16_t queue, struct rte_mbuf **frames, uint16_t count, void *unused)
{
	uint16_t at;

	for (at = 0; at < count; at++) {
		int missing = RTE_ETHER_MIN_LEN - RTE_ETHER_CRC_LEN - (int)frames[at]->pkt_len;
		char *padding = unlikely(missing > 0) ? rte_pktmbuf_append(frames[at], missing) : NULL;

		if (padding != NULL)
			memset(padding, 0, missing);
	}
	return count;
}

/* Makes a port pad short frames. DPDK looks for a callback in every burst anyway, so other ports pay nothing.
 * Returns 0 or a negative errno. */
static inline int
holdfast_port_pad_frames(uint16_t port)
{
	/* A callback stays when its port is started again. */
	static uint16_t padded_queues[RTE_MAX_ETHPORTS];
	struct rte_eth_dev_info info;
	int rc = rte_eth_dev_info_get(port, &info);

	for (; rc == 0 && padded_queues[port] < info.nb_tx_queues; padded_queues[port]++)
		if (rte_eth_add_tx_callback(port, padded_queues[port], pad_frames, NULL) == NULL)
			return -rte_errno;
	return rc;
}

#endif
