"""Proxy variables, certificates and silent addresses, with every client."""

import json
import os
import tempfile
import unittest
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from fixture import ADAPTERS, HERE, Client, ClientError, Host, each_client
from network_fixture import NAME, ForwardProxy, Listener, create_certificate, relay, silence

CASES = json.loads((HERE.parent / "proxies/cases.json").read_text())["cases"]
ECHO = {"type": "Echo", "session": "s", "json": [1]}


class Networks(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.host = Host(directory)
        cls.addClassCleanup(cls.host.kill)
        cls.host.start()
        cls.token = cls.host.command("token", "create", "shop", "--role=app", "--entity=orders")["token"]
        cls.trusted = create_certificate(directory, "trusted")
        cls.untrusted = create_certificate(directory, "untrusted")
        cls.tls_host = Listener(lambda client: relay(client, cls.host.address), cls.trusted)
        trust = dict.fromkeys(("NODE_EXTRA_CA_CERTS", "SSL_CERT_FILE"), str(directory / "trusted.pem"))
        cls.environment = {name: it for name, it in os.environ.items() if not name.lower().endswith("_proxy")} | trust
        cls.clients = [cls.start_client(name, {}) for name in ADAPTERS]

    @classmethod
    def start_client(cls, name: str, variables: dict[str, str]) -> Client:
        """.NET reads the proxy variables once per process."""
        client = Client(name, ADAPTERS[name], f"https://{NAME}", cls.token, cls.environment | variables)
        cls.addClassCleanup(client.kill)
        return client

    def error_of(self, client: Client, method: str, **options: Any) -> dict[str, Any]:
        with self.assertRaises(ClientError) as raised:
            client.run(method, "orders", ECHO, **options)
        self.assertNotIn("secret", raised.exception.fields["dump"])
        return raised.exception.fields

    def check_case(self, client: Client, case: dict[str, Any]) -> None:
        expect = case["expect"]
        tls = self.trusted if expect.get("scheme") == "https" else None
        proxy = ForwardProxy(None, expect.get("credentials"), tls)
        addresses = {"a": "127.0.0.1:1", "b": "127.0.0.1:1", expect.get("proxy", "a"): proxy.address}
        options = {"url": case["url"], "env": {name: it.format(**addresses) for name, it in case["env"].items()}}
        if expect["route"] == "refused":
            self.assertRegex(self.error_of(client, "isProxied", **options)["dump"], "(?i)(https|all)_proxy")
            return
        # Asks first, because a direct connection to these names and addresses would leave the machine.
        self.assertEqual(client.run("isProxied", "", **options), expect["route"] == "proxy")
        if expect["route"] == "proxy":
            error = self.error_of(client, "call", **options)
            self.assertEqual((error["error"], len(proxy.targets)), ("SpragError", 1), error["dump"])
            self.assertIn("403", error["dump"])
            self.assertIn(urlsplit(case["url"]).hostname, proxy.targets[0])

    def test_variables_follow_the_shared_table(self) -> None:
        """Node.js 20 has no proxy support, so this client has Sprag's rules. The others have their library's."""
        client = next(it for it in self.clients if it.name == "typescript")
        for case in CASES:
            with self.subTest(case["name"]):
                self.check_case(client, case)

    @each_client
    def test_a_call_passes_through_a_tunnel(self, client: Client) -> None:
        for scheme, tls in (("http", None), ("https", self.trusted)):
            proxy = ForwardProxy(self.tls_host.address, "me:pa^ss", tls)
            client = self.start_client(client.name, {"HTTPS_PROXY": f"{scheme}://me:pa%5Ess@{proxy.address}"})
            self.assertEqual([client.run("call", "orders", ECHO) for _ in range(2)], [[1], [1]])
            self.assertEqual(proxy.targets, [f"{NAME}:443"])
        client = self.start_client(client.name, {"HTTPS_PROXY": f"https://me:secret@{proxy.address}"})
        self.assertIn("407", self.error_of(client, "call")["dump"])

    def test_the_error_for_an_invalid_proxy_omits_its_password(self) -> None:
        # .NET ignores an invalid variable.
        for name in ADAPTERS.keys() - {"dotnet"}:
            with self.subTest(name):
                client = self.start_client(name, {"HTTPS_PROXY": "http://me:secret/x@127.0.0.1:1"})
                self.assertIn("HTTPS_PROXY", self.error_of(client, "call")["dump"])

    @each_client
    def test_a_plain_request_and_loopback_avoid_the_proxy(self, client: Client) -> None:
        proxy = Listener(lambda _: None)
        address = f"http://{proxy.address}"
        variables = dict.fromkeys(("http_proxy", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"), address)
        client = self.start_client(client.name, variables)
        url = f"http://{self.host.address}"
        self.assertEqual(client.run("call", "orders", ECHO, url=url), [1])
        if client.name != "typescript":
            error = self.error_of(client, "call", url=url, injectProxy=address)
            self.assertIn("would show the token", error["dump"])
        server = Listener(lambda client: relay(client, self.host.address), self.untrusted)
        self.error_of(client, "send", url=f"https://{server.address}")
        self.assertEqual((proxy.connections, server.connections), (0, 1))

    @each_client
    def test_a_rejected_certificate_is_not_retried(self, client: Client) -> None:
        for url, tls, is_proxied in [
            ("https://{}", self.untrusted, False),
            (f"https://{NAME}", self.untrusted, True),
            (f"https://other.{NAME}", self.trusted, True),
        ]:
            server = Listener(lambda client: relay(client, self.host.address), tls)
            if is_proxied:
                client = self.start_client(client.name, {"HTTPS_PROXY": ForwardProxy(server.address).address})
            error = self.error_of(client, "send", url=url.format(server.address))
            self.assertEqual((error["error"], server.connections), ("SpragError", 1), error["dump"])
            self.assertIn("cert", error["dump"].lower())

    def test_a_silent_address_is_passed_over(self) -> None:
        port = int(self.host.address.split(":")[1])
        with ExitStack() as stack:
            silence(stack, ("127.0.0.2", port))
            # Nothing listens on the second address.
            options = {"url": f"http://localhost:{port}", "addresses": ["127.0.0.2", "127.0.0.3", "127.0.0.1"]}
            for client in self.clients:
                with self.subTest(client.name):
                    if client.name == "dotnet":
                        # A test cannot replace the resolver of .NET.
                        self.assertEqual(client.run("race", "", **options), self.host.address)
                    else:
                        self.assertEqual(client.run("call", "orders", ECHO, **options), [1])
