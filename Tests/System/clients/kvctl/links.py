"""A slow network link to a node."""

import contextlib
import socket
import threading
import time


class SlowLink(contextlib.ExitStack):
    """Forwards connections to an endpoint, and waits for `delay` seconds before each 16 KiB."""

    def __init__(self, endpoint, delay):
        super().__init__()
        self.target, self.delay = endpoint.split(":"), delay
        self.listener = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        # This ends a blocked `accept`.
        self.callback(self.listener.shutdown, socket.SHUT_RDWR)
        self.endpoint = f"127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                threading.Thread(target=self.serve, args=[client], daemon=True).start()

    def serve(self, client):
        with contextlib.suppress(OSError), client, socket.create_connection(self.target) as node:
            replies = threading.Thread(target=self.copy, args=[node, client], daemon=True)
            replies.start()
            self.copy(client, node)
            replies.join()

    def copy(self, source, destination):
        with contextlib.suppress(OSError):
            while data := source.recv(16 << 10):
                time.sleep(self.delay)
                destination.sendall(data)
        with contextlib.suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)
