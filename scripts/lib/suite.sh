# shellcheck shell=bash disable=SC2034 # scripts/test uses the variables.
# Divides the tests between `scripts/test` and `scripts/test sites`, with filters of nextest. Sourced, never run.

# The tests that start clusters of real processes, or boot user-mode Linux.
SYSTEM_TESTS='binary_id(/^holdfast::(bad_input|bootstrap|capture|chaos|claims|clients|daemon|failover|interop|journal)$/)
  or binary_id(/^holdfast::(kernel|load|monitoring|networks|policies|remote_access|routing|services|shards|targets)$/)
  or binary_id(holdfast::saved_clusters) and test(/^serving::/)
  or test(linux_6_1::)'

# The system tests that `scripts/test` keeps: a tunnel, a failover, a login, NAT, direct clients and BGP.
SMOKE_TESTS='test(=strongswan_connects_with_default_settings_and_flows_reach_every_backend)
  or test(=frozen_active_node_sends_no_traffic_when_it_wakes_after_a_failover)
  or test(=users::eap_mschapv2_login_completes_across_a_failover)
  or test(=nat::nat_delivery_map_local_and_an_on_link_pool_keep_their_downloads_through_a_failover)
  or test(=direct::direct_and_vpn_clients_fetch_one_address_on_shared_interfaces_with_two_workers)
  or test(=direct::admission::refused_direct_clients_reach_no_server_through_shared_interfaces)
  or test(=features::bgp_works_on_a_single_nic_with_nat_mapped_prefixes_services_and_access_rules)'

# The slow tests that CI leaves to `scripts/test all`, because their subjects rarely change: other VPN clients, other
# implementations of ESP, the load generator, shards, and misbehaving BGP neighbors.
RELEASE_TESTS='(binary_id(/^holdfast::(clients|esp|kernel|load|shards)$/)
  or binary_id(holdfast::chaos) and test(/^shards_/) or binary_id(holdfast::routing) and test(/^isolation::/))'

# The traffic tests that run a second time, with AF_XDP ports.
AF_XDP_TESTS='test(=strongswan_connects_with_default_settings_and_flows_reach_every_backend)
  or test(=download_works_over_an_outside_mtu_of_1400)
  or test(=ipv6_reaches_backends_in_gue_and_replies_follow_a_failover)
  or test(=ipv6_reaches_a_backend_on_a_cluster_node_whichever_node_is_active)
  or test(=virtual_mac_keeps_static_neighbors_working_after_a_failover)'

# listed_tests FILE: prints the filter of the test functions that the file lists.
listed_tests() {
  echo "test(/(^|::)($(grep '^[^#]' "$1" | paste -sd '|'))\$/)"
}

# release_tests: prints the filter of the slow tests that CI leaves out.
release_tests() {
  echo "($RELEASE_TESTS or $(listed_tests .config/release-tests.txt))"
}

# slow_tests: prints the filter of the slow tests. It is in parentheses, so that `not` selects exactly the other tests.
slow_tests() {
  local listed
  listed="$(listed_tests .config/slow-tests.txt) or $(listed_tests .config/release-tests.txt)"
  echo "((($SYSTEM_TESTS) and not ($SMOKE_TESTS)) or $listed)"
}
