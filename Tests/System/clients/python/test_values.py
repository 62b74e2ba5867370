"""Tests values that could be mistaken for a missing one, or for one of another type."""

import pytest
import roost
from roost import If, Op

from support.node_processes import wait_until

from .helpers import KVD_FLAGS

pytestmark = pytest.mark.kvd_flags(*KVD_FLAGS)

TEXTS = ["null", "\\null", "", "None", '"null"', '{"base64":"AA=="}', "[]", "false", "0", "007"]
# Bytes take another path than strings, and the last ones resemble the end of a watch's event.
VALUES = [*TEXTS, *(text.encode() for text in TEXTS), b"\x00", b"\xff", b"\n\nid: 1\n"]


def check_reads(client, key, stored):
    assert client.get(key).value == stored
    assert client.list(key)[key].value == stored
    conditions = [If.present(key), If.value(key, stored)]
    result = client.transaction(conditions=conditions, then=[Op.get(key), Op.list(key)])
    assert result and result.results[0].entry.value == stored
    assert result.results[1].entries[key].value == stored
    with client.mirror(key) as mirror:
        assert mirror[key].value == stored


def test_every_read_returns_stored_value(client):
    with client.mirror("app/") as mirror:
        changes = client.watch("app/")
        for index, value in enumerate(VALUES):
            stored = value.encode() if isinstance(value, str) else value
            keys = [f"app/{index}/{way}" for way in ("put", "transaction", "register")]
            client.put(keys[0], value)
            assert client.transaction(
                conditions=[If.value(keys[0], value)], then=[Op.put(keys[1], value)]
            )
            with client.register(keys[2], value, ttl=600):
                for key in keys:
                    check_reads(client, key, stored)
                    change = next(changes)
                    assert (change.key, change.value) == (key.encode(), stored)
                    wait_until(lambda key=key: key in mirror, "the mirror")
                    assert mirror[key].value == stored
            assert next(changes).value is None


def test_none_is_not_stored(client):
    client.put("app/k", "null")
    for write in (
        lambda: client.put("app/k", None),
        lambda: client.register("app/k", None),
        lambda: client.transaction(then=[Op.put("app/k", None)]),
        lambda: client.transaction(conditions=[If.value("app/k", None)], then=[Op.delete("app/k")]),
    ):
        with pytest.raises((TypeError, roost.Error)):
            write()
        check_reads(client, "app/k", b"null")
