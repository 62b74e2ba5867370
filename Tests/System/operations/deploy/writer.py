"""A client that writes continuously and remembers which writes were acknowledged."""

import http.client
import itertools
import ssl
import threading
import time
from collections import namedtuple

from ..machines import eventually

Write = namedtuple("Write", "key value acknowledged")


def tls_context(setup_dir, client=None):
    """Returns a context that trusts the CA of `kvctl setup` and presents a client's certificate."""
    context = ssl.create_default_context(cafile=setup_dir / "ca.pem")
    if client:
        context.load_cert_chain(*(setup_dir / f"clients/{client}.{end}" for end in ("pem", "key")))
    return context


def request(host, context, method, path, body=None):
    """Sends an HTTPS request, and returns its status and body, or 0 and the connection error."""
    connection = http.client.HTTPSConnection(host, 7401, timeout=10, context=context)
    try:
        connection.request(method, path, body)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, str(error)
    finally:
        connection.close()


class Writer(threading.Thread):
    """Writes a new key under `prefix` to each host in turn, until the process exits."""

    def __init__(self, hosts, context, prefix):
        super().__init__(daemon=True)
        self.hosts, self.context, self.prefix = hosts, context, prefix
        self.writes = []
        # The periods in which acknowledged writes may have been lost.
        self.losses = []
        self.start()

    def run(self):
        for number in itertools.count():
            host = self.hosts[number % len(self.hosts)]
            key, value = f"{self.prefix}{number}", f"{number}-at-{host}"
            if request(host, self.context, "PUT", f"/v1/keys/{key}", value)[0] == 200:
                self.writes.append(Write(key, value, time.time()))
            time.sleep(0.05)

    def wait_for_progress(self):
        target = len(self.writes) + 10
        eventually("writes are acknowledged", lambda: len(self.writes) >= target)

    def allow_loss(self, start, end):
        self.losses.append((start, end))

    def check(self, read_keys):
        """Checks the promised writes against `read_keys()`, and returns the other missing ones."""
        self.wait_for_progress()
        writes = list(self.writes)
        stored = dict(line.split("\t")[:2] for line in read_keys().splitlines())
        missing = [write for write in writes if write.key not in stored]
        lost = [
            write
            for write in missing
            if not any(start <= write.acknowledged <= end for start, end in self.losses)
        ]
        assert not lost, f"lost {len(lost)} of {len(writes)} acknowledged writes: {lost[:10]}"
        wrong = [write for write in writes if stored.get(write.key, write.value) != write.value]
        assert not wrong, f"wrong values: {wrong[:10]}"
        return missing
