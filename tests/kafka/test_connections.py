"""Logins, rotated secrets, and a cluster that is missing something."""

import base64
import json
import shutil
import signal
import urllib.parse
import urllib.request

from hosts import SPRAG_WITHOUT_KAFKA
from servers import CLIENT_SECRET, DIRECTORY, ISSUER, PORTS, KafkaTestCase, create_certificate

CA = f'ca_files = ["{DIRECTORY}/ca.pem"]\n'


def fetch_token():
    login = base64.b64encode(f"billing:{urllib.parse.quote_plus(CLIENT_SECRET)}".encode()).decode()
    request = urllib.request.Request(f"{ISSUER}/token", b"grant_type=client_credentials&scope=kafka")
    request.add_header("authorization", f"Basic {login}")
    with urllib.request.urlopen(request) as response:
        return json.load(response)["access_token"]


class Connections(KafkaTestCase):
    def sasl_host(self, keys, secret, ca=CA):
        self.java.create(self.name, 1)
        host = self.host(brokers=f"127.0.0.1:{PORTS['SASL_SSL']}", login=f"{ca}sasl = {{ {keys} }}")
        self.set_secret(host, secret)
        return host

    def set_secret(self, host, secret):
        (host.directory / "new").write_text(f"{secret}\n")
        (host.directory / "new").rename(host.directory / "secret")

    def assert_works(self, host):
        self.produce_keyed(2)
        self.ledger.verify(self.produced, host)

    def test_a_build_without_kafka_says_how_to_get_it(self):
        host = self.host()
        for command, exit_code in (("run", 78), ("check", 1), ("doctor", 0)):
            result = host.run(command, program=SPRAG_WITHOUT_KAFKA)
            self.assertIn("add `--features kafka`", result.stdout + result.stderr)
            self.assertEqual(result.returncode, exit_code)

    def test_plain_and_a_refused_login(self):
        host = self.sasl_host('mechanism = "plain", username = "billing", password = "file:secret"', "hunter3").start()
        self.assertIn("Invalid username or password", host.findings("error"))
        self.assertIn("Invalid username or password", host.until_problem("login-refused"))
        self.set_secret(host, "hunter2")
        self.assert_works(host)
        self.assertNotIn("hunter", host.log())

    def scram_host(self):
        for mechanism in ("SCRAM-SHA-256", "SCRAM-SHA-512"):
            self.java("set_password", mechanism=mechanism, user="app", password="first")
        host = self.sasl_host('mechanism = "scram-sha-256", username = "app", password = "file:secret"', "first")
        self.assertEqual(host.findings("error"), "")
        host.edit("256", "512")
        return host

    def test_scram(self):
        self.assert_works(self.scram_host().start())

    def soak_scram_with_a_rotated_password(self):
        host = self.scram_host()
        self.assert_works(host.start())
        self.java("set_password", mechanism="SCRAM-SHA-512", user="app", password="second")
        host.until_problem("login-refused")
        self.set_secret(host, "second")
        self.assert_works(host)

    def oauth_host(self, secret):
        keys = f'token_url = "{ISSUER}/token", client_id = "billing", client_secret = "file:secret", scope = "kafka"'
        return self.sasl_host(f'mechanism = "oauth", {keys}', secret)

    def test_oauth(self):
        self.assert_works(self.oauth_host(CLIENT_SECRET).start())

    def soak_oauth_renews_its_tokens(self):
        host = self.oauth_host("wrong").start()
        self.assertIn("invalid_client", host.until_problem("login-refused"))
        self.set_secret(host, CLIENT_SECRET)
        self.assert_works(host)

        # This token is younger than the first host's, so that one has expired when this one is refused.
        login = f'{CA}sasl = {{ mechanism = "oauth", token = "file:secret" }}'
        other = self.host('start = "latest", group = "other"', brokers=f"127.0.0.1:{PORTS['SASL_SSL']}", login=login)
        self.set_secret(other, fetch_token())
        other.start().until_problem("login-refused")

        def works_with_a_new_token():
            self.set_secret(other, fetch_token())
            return other.offsets("lag") == [0]

        other.until("the rotated token works", works_with_a_new_token)
        other.kill()
        self.assert_works(host)

    def test_a_client_certificate_is_replaced_while_the_host_runs(self):
        self.java.create(self.name, 1)
        login = f'{CA}certificate_file = "client.pem"\nkey_file = "client.key"'
        host = self.host(brokers=f"127.0.0.1:{PORTS['SSL']}", login=login)
        for file in create_certificate("client"):
            shutil.copy(file, host.directory)
        host.start().until("the certificate is refused", host.problems)
        for file in create_certificate("client", "ca"):
            shutil.copy(file, host.directory)
        self.assert_works(host)

    def test_an_unknown_ca_and_a_forbidden_topic(self):
        host = self.sasl_host('mechanism = "plain", username = "billing", password = "file:secret"', "hunter2", ca="")
        self.assertIn("certificate verify failed", host.findings("error"))
        host.edit("sasl =", f"{CA}sasl =")
        self.java("reserve", self.name)
        self.assertIn(f'denies access to topic "{self.name}"', host.start().until_problem("access-denied"))

    def test_missing_topics_are_reported(self):
        host = self.host(topics=["absent"])
        for topic in (self.name, "absent"):
            self.assertIn(f'topic "{topic}" does not exist', host.findings("error"))
        host.start().until_problem("missing-topic")
        host.until("the publisher fails", lambda: "does not exist" in host.failing_checks().get("kafka main", ""))
        self.java.create(self.name, 1)
        self.java.create("absent", 1)
        self.assert_works(host)
        host.until("all is well", lambda: not host.failing_checks())

    def soak_a_dead_broker_is_reported(self):
        self.java.create(self.name, 1)
        host = self.host().start()
        self.assert_works(host)
        broker = self.kafka.brokers[0].process
        broker.send_signal(signal.SIGSTOP)
        try:
            host.command("send", f"{self.name}.inbound", "--type", "Order", "--session", "k0", "--body", "sent")
            self.produced.append({"key": "k0", "value": "sent"})
            expected = {f"connector {self.name}", f"offsets {self.name}", "kafka main"}
            host.until("the outage is reported", lambda: expected <= set(host.failing_checks()))
            self.assertIn("unreachable", host.problems())
        finally:
            broker.send_signal(signal.SIGCONT)
        self.assert_works(host)
