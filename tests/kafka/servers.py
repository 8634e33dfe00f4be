"""The broker that the tests share, with a listener for each kind of login, and a PostgreSQL server."""

import atexit
import itertools
import socket
import subprocess
import tempfile
import unittest
from contextlib import ExitStack
from functools import cache
from pathlib import Path

from hosts import Host, Ledger, cluster, endpoint
from java_client import TOOLS, JavaClient, record
from local_kafka import QUICK_START, Cluster, free_port
from postgres import start_postgres

STACK = ExitStack()
DIRECTORY = Path(STACK.enter_context(tempfile.TemporaryDirectory(prefix="sprag-kafka-")))
# Exit handlers run in reverse order, and the directory's own must not delete it while the servers still write.
atexit.register(STACK.close)
PORTS = {name: free_port() for name in ("SSL", "SASL_SSL", "oauth")}
ISSUER = f"http://127.0.0.1:{PORTS['oauth']}"
CLIENT_SECRET = "a secret: 100% +odd"
SECURITY = "org.apache.kafka.common.security"


def create_certificate(name, issuer=None):
    """Writes NAME.pem and NAME.key. Without an issuer, it is a CA's."""
    command = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN={name}"
    command += f" -keyout {name}.key -out {name}.pem"
    if issuer:
        command += f" -CA {issuer}.pem -CAkey {issuer}.key"
        command += " -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
    subprocess.run(command.split(), cwd=DIRECTORY, check=True, capture_output=True)
    return DIRECTORY / f"{name}.pem", DIRECTORY / f"{name}.key"


def start_oauth_provider():
    command = ["node", TOOLS / "oidc/oauth-provider.mjs", str(PORTS["oauth"]), CLIENT_SECRET]
    provider = STACK.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL))
    STACK.callback(provider.kill)
    assert b"listening\n" in iter(provider.stdout.readline, b"")


def security_settings():
    create_certificate("ca")
    (DIRECTORY / "keystore.pem").write_text("".join(file.read_text() for file in create_certificate("broker", "ca")))
    sasl = "listener.name.sasl_ssl"
    return {
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": DIRECTORY / "keystore.pem",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": DIRECTORY / "ca.pem",
        "listener.name.ssl.ssl.client.auth": "required",
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
        f"{sasl}.plain.sasl.jaas.config": f'{SECURITY}.plain.PlainLoginModule required user_billing="hunter2";',
        f"{sasl}.scram-sha-256.sasl.jaas.config": f"{SECURITY}.scram.ScramLoginModule required;",
        f"{sasl}.scram-sha-512.sasl.jaas.config": f"{SECURITY}.scram.ScramLoginModule required;",
        f"{sasl}.oauthbearer.sasl.jaas.config": f"{SECURITY}.oauthbearer.OAuthBearerLoginModule required;",
        f"{sasl}.oauthbearer.sasl.server.callback.handler.class": (
            f"{SECURITY}.oauthbearer.OAuthBearerValidatorCallbackHandler"
        ),
        "sasl.oauthbearer.jwks.endpoint.url": f"{ISSUER}/jwks",
        "sasl.oauthbearer.expected.audience": "kafka",
        "sasl.oauthbearer.expected.issuer": ISSUER,
        "sasl.oauthbearer.clock.skew.seconds": 0,
        # Connections must log in again, so an old password or token stops working.
        "connections.max.reauth.ms": 3_000,
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found": "true",
        "super.users": "User:ANONYMOUS",
    }


@cache
def shared_kafka():
    start_oauth_provider()
    settings = security_settings() | {"log.cleaner.backoff.ms": 200, "broker.session.timeout.ms": 600_000}
    listeners = {name: PORTS[name] for name in ("SSL", "SASL_SSL")}
    options = [*QUICK_START, f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={ISSUER}/jwks"]
    kafka = STACK.enter_context(Cluster(DIRECTORY, 1, settings, listeners, options))
    return kafka, STACK.enter_context(JavaClient(kafka.address, DIRECTORY / "java.log"))


def check_listeners(broker):
    """Tells a fault of the broker from one of a host, and keeps the evidence."""
    for name in ("SSL", "SASL_SSL"):
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", PORTS[name])) == 0:
                continue
        threads = subprocess.run(["jcmd", str(broker.process.pid), "Thread.print"], capture_output=True, text=True)
        acceptors = "\n\n".join(it for it in threads.stdout.split("\n\n") if "acceptor" in it)
        raise AssertionError(f"the broker's {name} listener is closed\n{acceptors}\n{broker.log.read_text()[-6000:]}")


@cache
def postgres_url():
    return STACK.enter_context(start_postgres())


def sql(statement):
    subprocess.run(["psql", "--no-psqlrc", "-c", statement, postgres_url()], check=True, capture_output=True)


def create_database(name):
    sql(f"CREATE DATABASE {name}")
    return postgres_url().replace("/postgres?", f"/{name}?")


class KafkaTestCase(unittest.TestCase):
    """Each test has a topic and an endpoint with the name `self.name`, and a ledger."""

    numbers = itertools.count()
    maxDiff = None

    def setUp(self):
        self.kafka, self.java = shared_kafka()
        self.addCleanup(check_listeners, self.kafka.brokers[0])
        self.name = f"t{next(self.numbers)}"
        self.java.create(f"{self.name}-seen", 3)
        self.ledger = Ledger(self.java, self.name)
        self.produced = []

    def host(self, *keys, database=None, topics=(), brokers=None, login=""):
        """Not started yet. `keys` are those of the source and of the endpoint."""
        config = cluster(brokers or self.kafka.address, [f"{self.name}-seen", *topics], login)
        host = Host(DIRECTORY / f"host{next(self.numbers)}", config + endpoint(self.name, *keys), database)
        self.addCleanup(host.kill)
        return host

    def produce(self, *records, **fields):
        self.produced += records
        return self.java.produce(self.name, records, **fields)

    def produce_keyed(self, count, keys=10, **fields):
        first = len(self.produced)
        return self.produce(*(record(f"k{it % keys}", str(it)) for it in range(first, first + count)), **fields)

    def verify(self, host):
        """A last record of each key shows any repetition that is still on its way."""
        self.produce(*(record(key, "last") for key in sorted({item["key"] for item in self.produced})))
        self.ledger.verify(self.produced, host)
