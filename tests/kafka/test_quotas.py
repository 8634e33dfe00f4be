"""Publishing under a broker's quota, with compression, and with a size limit."""

from java_client import record
from servers import KafkaTestCase


class Quotas(KafkaTestCase):
    def limited_host(self, quota, value):
        self.java.create(self.name, 1)
        self.java("quota", client=self.name, name=quota, value=value)
        return self.host(login=f'client_id = "{self.name}"')

    def assert_only_throttled(self, host, role="producer"):
        self.verify(host)
        host.until("the outbox is empty", lambda: not host.items("outbox"))
        self.assertEqual(len(self.ledger.read()), len(self.produced))
        self.assertIn(f"Kafka throttles this {role}", host.log())
        self.assertNotIn("cannot send to the broker", host.log())

    def soak_a_quota_repeats_nothing(self):
        host = self.limited_host("producer_byte_rate", 100_000)
        self.produce(*(record(f"k{it % 150}", f"{it:20000}") for it in range(300)))
        self.assert_only_throttled(host.start())

    def soak_one_delay_outlasts_the_timeouts_and_the_claim(self):
        """Each record delays the connection by about 40 s."""
        host = self.limited_host("producer_byte_rate", 10_000)
        host.edit("client_id", 'request_timeout = "5s"\nclient_id')
        self.produce(*(record(f"k{it}", f"{it:500000}") for it in range(2)))
        self.assert_only_throttled(host.start())

    def restart_while_throttled(self, rate, count, size):
        host = self.limited_host("producer_byte_rate", rate)
        self.produce(*(record(f"k{it}", f"{it:{size}}") for it in range(count)))
        host.start().until("it is throttled", lambda: "Kafka throttles" in host.log())
        host.stop()
        self.assertLess(len(self.ledger.read()), count)
        self.java("quota", client=self.name, name="producer_byte_rate", value=10**9)
        self.assert_only_throttled(host.start())
        self.assertNotIn("may be published again", host.log())

    def soak_a_restart_under_a_quota_repeats_nothing(self):
        self.restart_while_throttled(50_000, count=200, size=20_000)

    def soak_a_restart_during_a_delay_longer_than_the_grace_period(self):
        """Each record delays the connection by 40 s or more."""
        self.restart_while_throttled(10_000, count=8, size=500_000)

    def soak_a_restart_with_small_records_and_a_tiny_quota(self):
        self.restart_while_throttled(1_024, count=300, size=100)

    def soak_quotas_on_requests_and_fetches(self):
        host = self.limited_host("request_percentage", 0.5)
        self.java("quota", client=self.name, name="consumer_byte_rate", value=20_000)
        self.produce(*(record(f"k{it % 20}", f"{it:10000}") for it in range(60)))
        # The quota on requests is a share of the broker's time, which the producer exceeds only on a slow machine.
        self.assert_only_throttled(host.start(), "consumer")
        self.assertNotIn("cannot reach", host.log())

    def test_compression_and_the_size_limit(self):
        self.java.create(self.name, 1)
        host = self.host(login='compression = "zstd"\nmax_record_size = "100KB"\nrack = "a"')
        self.produce(record("small", "x" * 90_000))
        self.ledger.verify(self.produced, host.start())
        segments = self.kafka.brokers[0].directory.glob(f"data/{self.name}-seen-*/*.log")
        self.assertIn(sum(file.stat().st_size for file in segments), range(1, 5_000))
        self.produce(record("large", "x" * 100_000))
        host.until("it is refused", lambda: "max_record_size" in host.log())
