"""Tests the arithmetic and the search of `./perf/load trex`, without a TRex server."""

import sys
import unittest
from dataclasses import replace

from harness.site import REPOSITORY

sys.path.append(str(REPOSITORY / "perf/trex"))

from figures import ESP_BYTES, Latency, Limit, Step, line_rate_pps, search
from member import hardware_of, options_of


def lab(generator_pps=1e9, gateway_pps=1e9, receiver_pps=1e9):
    """Returns a function that sends packets of 64 bytes for ten seconds through parts with these capacities."""

    def send(pps):
        sent = round(10 * min(pps, generator_pps))
        forwarded = min(sent, round(10 * gateway_pps))
        received = min(forwarded, round(10 * receiver_pps))
        return Step(pps, 10.0, sent, sent * 82, received, forwarded - received, None, received)

    return send


class RateTest(unittest.TestCase):
    def test_rates_count_the_inner_packets_that_arrived(self):
        step = lab(gateway_pps=1e6)(2e6)
        self.assertEqual((step.sent_pps, step.received_pps, step.loss_percent), (2e6, 1e6, 50))
        self.assertAlmostEqual(step.received_gbit_per_s, 0.512)

    def test_a_late_clock_does_not_raise_the_rate(self):
        self.assertEqual(Step(1000, 0.9, 1000, 82_000, 1000, 0, None, 1000).sent_pps, 1000)

    def test_line_rate_includes_the_framing_and_the_tunnel(self):
        self.assertAlmostEqual(line_rate_pps({46: 1}, 10) / 0.999, 14_880_952, delta=1)
        self.assertAlmostEqual(line_rate_pps({28: 1}, 10) / 0.999, 14_880_952, delta=1)
        self.assertAlmostEqual(line_rate_pps({1420: 1}, 10, ESP_BYTES) / 0.999, 1.25e9 / 1514)
        self.assertAlmostEqual(line_rate_pps({64: 7, 570: 4, 1420: 1}, 10) / 0.999, 1.25e9 / (4148 / 12 + 38))


class SearchTest(unittest.TestCase):
    def test_a_slow_generator_is_the_limit_and_its_real_rate_the_result(self):
        found = search(lab(generator_pps=80_000), 2e6, Limit.LINK, 10, 0)
        self.assertEqual((found.limit, found.highest.received_pps, len(found.steps)), (Limit.GENERATOR, 80_000, 1))

    def test_a_first_step_without_loss_names_the_ceiling(self):
        for ceiling in Limit.LINK, Limit.OPTION:
            found = search(lab(), 2e6, ceiling, 10, 0)
            self.assertEqual((found.limit, found.highest.received_pps), (ceiling, 2e6))

    def test_the_search_continues_from_the_rate_that_was_sent(self):
        found = search(lab(generator_pps=80_000, gateway_pps=33_000), 8e6, Limit.LINK, 10, 0)
        self.assertEqual(found.limit, Limit.GATEWAY)
        self.assertTrue(32_800 < found.highest.received_pps <= 33_000, found.highest)

    def test_losses_in_the_generators_own_port_are_not_the_gateways(self):
        self.assertEqual(search(lab(receiver_pps=1e6), 8e6, Limit.LINK, 10, 0).limit, Limit.GENERATOR)

    def test_a_slow_gateway_on_a_fast_link_is_measured_to_one_percent(self):
        for gateway_pps in 300_000, 1_100_000, 4_700_000, 33_000_000:
            found = search(lab(gateway_pps=gateway_pps), 80e6, Limit.LINK, 10, 0)
            self.assertTrue(0.99 * gateway_pps <= found.highest.received_pps <= gateway_pps, found.highest)

    def test_a_gateway_that_collapses_under_overload_is_measured(self):
        for left_pps in 0, 10, 100_000:
            found = search(lambda pps, left=left_pps: lab(gateway_pps=left if pps > 3e6 else 3e6)(pps), 80e6, Limit.LINK, 10, 0)
            self.assertTrue(2.9e6 < found.highest.received_pps <= 3e6, found.highest)

    def test_a_tolerated_loss_lets_the_search_pass_the_rate_that_arrives(self):
        found = search(lab(gateway_pps=1e6), 80e6, Limit.LINK, 10, 75)
        self.assertAlmostEqual(found.steps[-1].sent_pps, 4e6, delta=0.1e6)

    def test_a_path_that_always_loses_packets_has_no_rate(self):
        found = search(lab(gateway_pps=0), 8e6, Limit.LINK, 30, 0)
        self.assertIsNone(found.highest)
        self.assertGreaterEqual(found.steps[-1].asked_pps, 100)


class PortTest(unittest.TestCase):
    """The ways in which TRex's counters differ on physical NICs."""

    def test_packets_that_only_the_port_counted_are_the_generators_loss(self):
        def send(pps):
            step = lab(receiver_pps=3e6)(pps)
            return replace(step, port_errors=0, port_packets=step.sent + 20)

        self.assertEqual(search(send, 8e6, Limit.LINK, 10, 0).limit, Limit.GENERATOR)

    def test_other_traffic_and_a_jumping_counter_do_not_excuse_the_gateway(self):
        step = lab(gateway_pps=999_999)(1e6)
        for port_packets in step.received + 20, step.received + 2**32, step.received - 2**32:
            self.assertEqual((step.lost, replace(step, port_packets=port_packets).lost_in_generator), (10, 0))

    def test_errors_of_other_packets_are_not_losses(self):
        self.assertEqual(replace(lab()(1e6), port_errors=20).lost_in_generator, 0)

    def test_broken_filters_are_told_from_a_broken_path(self):
        lossy = Step(240, 0.25, 60, 4920, 57, 0, Latency(10, 10, 10), 59)
        without_samples = replace(lossy, latency=None)
        without_flows = replace(without_samples, received=0, port_packets=62)
        without_path = replace(without_flows, port_packets=2)
        found = [it.has_broken_filters for it in (lossy, without_samples, without_flows, without_path)]
        self.assertEqual(found, [False, True, True, False])


class LatencyTest(unittest.TestCase):
    def test_percentiles_are_the_upper_edges_of_their_buckets(self):
        self.assertEqual(Latency.of({0: 50, 90: 48, 2000: 1, 30_000: 1}, 100, 31_000), Latency(10, 3000, 31_000))

    def test_a_pause_beyond_the_histogram_counts(self):
        self.assertEqual(Latency.of({200: 95}, 100, 1_500_000), Latency(300, 1_500_000, 1_500_000))

    def test_the_histogram_corrects_a_maximum_that_missed_a_sample(self):
        self.assertEqual(Latency.of({200: 99, 400_000: 1}, 100, 5000).max_us, 500_000)

    def test_no_samples_give_no_latency(self):
        self.assertIsNone(Latency.of({0: 0}, 0, 0))


class FactsTest(unittest.TestCase):
    def test_a_nic_is_described_by_its_id_driver_and_bus(self):
        sysfs = "uevent:DRIVER=vfio-pci\nuevent:PCI_ID=8086:1592\nuevent:PCI_SLOT_NAME=0000:3b:00.0\ncurrent_link_width:16\n"
        self.assertEqual(hardware_of(sysfs), "PCI ID 8086:1592, kernel driver vfio-pci, lanes 16")

    def test_only_the_listed_options_are_reported(self):
        config = {"cluster": {"key": "member.key"}, "outside": {"address": "192.0.2.1", "queues": 4}, "dpdk": {"cpus": [2, 3]}}
        self.assertEqual(options_of(config), "outside.queues = 4, dpdk.cpus = [2, 3]")
