"""Tests that nginx, with its default buffering, passes on the events of every kind of stream."""

import base64
import contextlib
import http.client
import json
import socket

import pytest

from support.node_processes import Servers

CONFIGURATION = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {{}}
http {{
  access_log off;
  client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi;
  scgi_temp_path scgi; uwsgi_temp_path uwsgi;
  server {{
    listen {endpoint};
    location / {{
      proxy_pass {url};
      proxy_http_version 1.{minor_version};
      proxy_pass_header X-Accel-Buffering;
    }}
  }}
}}
"""
ETCD_WATCH = json.dumps({"create_request": {"key": base64.b64encode(b"key").decode()}})
# Each stream's request, and text that it contains after a put.
STREAMS = (
    (("GET", "/v1/watch?key=key&startRevision=1"), b'"put"'),
    (("GET", "/v1/live"), b"data:"),
    (("POST", "/v3/watch", ETCD_WATCH), b'"events"'),
)


class Proxies(Servers):
    """Two nginx servers, which use HTTP/1.0 and HTTP/1.1 to reach a node."""

    def __init__(self, url):
        super().__init__(2)
        self.url = url

    def command(self, index):
        path = self.data(index).with_name("nginx.conf")
        settings = {"endpoint": self.endpoints[index], "url": self.url, "minor_version": index}
        path.write_text(CONFIGURATION.format(**settings))
        return ["nginx", "-p", path.parent, "-c", path]

    def is_ready(self, index):
        with socket.create_connection(("127.0.0.1", self.ports[index])):
            return True


def check_stream(access, endpoint, request, expected):
    with contextlib.closing(http.client.HTTPConnection(endpoint, timeout=60)) as connection:
        connection.request(*request, headers=access.headers)
        response = connection.getresponse()
        # A busy stream would eventually fill the buffer even without the header.
        assert response.status == 200 and response.headers["X-Accel-Buffering"] == "no", request
        # The first line shows that the stream has begun. The put may go to another node.
        assert response.readline(), request
        assert access.request("PUT", "/v1/keys/key", "value")[0] == 200
        assert any(expected in line for line in response), request


@pytest.mark.requires("nginx")
def test_nginx_passes_on_events_of_each_stream(access):
    with Proxies(access.url) as proxies:
        for endpoint in proxies.endpoints:
            for stream in STREAMS:
                check_stream(access, endpoint, *stream)
