"""redis-py, and Flask-Session, Flask-Limiter and django-redis on it: one node is written, another one read."""

import os
import socket
import sys
import time
from pathlib import Path

import django.conf
import redis
from django.core.cache import caches
from flask import Flask, session
from flask_limiter import Limiter
from flask_session import Session
from redis.cache import CacheConfig

ADDRESSES = sys.argv[1:]


def connect(address, protocol):
    host, port = address.split(":")
    return redis.Redis(host, int(port), protocol=protocol)


def use(write, read):
    """Uses each command that is here as its method."""
    write.flushdb()
    data = bytes(range(256))
    write.set("bytes", data)
    write.mset({"one": 1, "two": "zwei ü"})
    write.set("ends", "x", ex=100)
    write.append("one", "0")
    write.incr("one", 5)
    write.decr("one")
    write.incrbyfloat("sum", 0.1)
    write.incrbyfloat("sum", 0.2)
    write.sadd("set", "a", "b", data)
    write.srem("set", "b")
    write.sadd("other", "a", "c")
    write.hset("hash", mapping={"f": 1, "g": data})
    write.hincrby("hash", "f", 2)
    write.zadd("zset", {"a": 1, "b": 2.5, "c": 3})
    write.zincrby("zset", 1.5, "a")
    write.rename("two", "three")
    write.copy("three", "four")
    write.delete("four")
    write.expire("set", 100)
    write.persist("set")
    assert write.wait(2, 10_000) == 2

    assert read.get("bytes") == data
    assert read.mget("one", "three", "four") == [b"14", "zwei ü".encode(), None]
    assert read.get("sum") == b"0.3"
    assert 0 < read.ttl("ends") <= 100 and read.ttl("set") == -1
    assert read.strlen("bytes") == 256 and read.getrange("bytes", 1, 2) == b"\1\2"
    assert read.smembers("set") == {b"a", data}
    assert read.sismember("set", "a") and read.scard("set") == 2
    assert read.sinter("set", "other") == {b"a"}
    assert read.sunion("set", "other") == {b"a", b"c", data}
    assert read.sdiff("other", "set") == {b"c"}
    assert read.hgetall("hash") == {b"f": b"3", b"g": data}
    assert read.hget("hash", "f") == b"3" and read.hlen("hash") == 2
    by_score = [(b"a", 2.5), (b"b", 2.5), (b"c", 3.0)]
    ranged = read.zrange("zset", 0, -1, withscores=True)
    assert [tuple(pair) for pair in ranged] == by_score
    assert read.zrank("zset", "b") == 1 and read.zscore("zset", "a") == 2.5
    assert read.zcount("zset", 2.5, 3) == 3 and read.zcard("zset") == 3
    assert read.type("zset") == b"zset" and read.exists("one", "four") == 1
    names = {b"bytes", b"one", b"three", b"ends", b"sum", b"set", b"other", b"hash", b"zset"}
    assert set(read.scan_iter()) == names == set(read.keys())
    assert set(read.sscan_iter("set")) == {b"a", data}
    assert dict(read.hscan_iter("hash")) == {b"f": b"3", b"g": data}
    assert sorted(read.zscan_iter("zset")) == by_score
    assert read.dbsize() == len(names) and read.randomkey() in names
    assert read.info()["redis_version"].startswith("7.")

    with write.pipeline() as together:
        together.incr("one").hset("hash", "f", "x").get("one")
        assert together.execute() == [15, 0, b"15"]

    listener = read.pubsub()
    listener.subscribe("news")
    assert listener.get_message(timeout=10)["type"] == "subscribe"
    write.publish("news", data)
    assert listener.get_message(timeout=10)["data"] == data
    listener.close()


def lock(client):
    """It holds among the clients of a node."""
    for _ in range(2):
        job = client.lock("job", timeout=10)
        assert job.acquire(blocking=False)
        assert not client.lock("job", timeout=10).acquire(blocking=False)
        assert job.extend(5) and job.owned()
        job.release()


def limit(write, read):
    """Requests to two nodes count together."""
    def visit(client):
        app = Flask(__name__)
        address = "redis://{host}:{port}".format(**client.get_connection_kwargs())
        Limiter(lambda: "ann", app=app, storage_uri=address, default_limits=["5 per hour"])
        app.get("/")(lambda: "welcome")
        return app.test_client().get("/").status_code

    assert [visit(write) for _ in range(3)] == [200] * 3
    assert write.wait(2, 10_000) == 2
    assert [visit(read) for _ in range(3)] == [200, 200, 429]
    assert read.wait(2, 10_000) == 2


def use_django():
    """Its cache counts on two nodes, and adds what is not there."""
    write, read, wire = caches["0"], caches["1"], connect(ADDRESSES[0], 2)
    assert write.add("greeting", "hello", timeout=60) and not write.add("greeting", "other")
    assert write.get_or_set("made", lambda: [1, 2], timeout=60) == [1, 2]
    write.set("hits", 1, timeout=60)
    assert write.incr("hits", 2) == 3
    with write.lock("job", timeout=10):
        pass
    assert wire.wait(2, 10_000) == 2
    assert read.get("greeting") == "hello" and read.incr("hits") == 4
    assert 0 < read.ttl("hits") <= 60


def application(client):
    app = Flask(__name__)
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=client)
    Session(app)

    @app.get("/login/<name>")
    def login(name):
        session["name"] = name
        return "welcome"

    @app.get("/")
    def name():
        return session.get("name", "nobody")

    return app.test_client()


def keep_session(write, read):
    """Who logs in at one node is known at another."""
    there, here = application(write), application(read)
    there.get("/login/ann")
    assert write.wait(2, 10_000) == 2
    cookie = there.get_cookie("session")
    here.set_cookie("session", cookie.value)
    assert here.get("/").text == "ann"


def start_with_a_node_down(address: str) -> None:
    """Runs the guide's MultiDBClient example while its preferred node is unreachable."""
    guide = Path(os.environ["REDIS_GUIDE"]).read_text(encoding="utf-8")
    blocks = (block.split("```")[0] for block in guide.split("```python\n")[1:])
    example = next(block for block in blocks if "MultiDBClient" in block)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        down = f"127.0.0.1:{closed.getsockname()[1]}"
        example = example.replace("10.0.0.1:6378", down).replace("10.0.0.2:6378", address)
        assert "10.0.0." not in example
        exec(example + "assert client.set('failover', 1)", {})


def cache(write, address):
    """Each change on another node evicts the value from redis-py's client-side cache."""
    node = connect(address, 3)
    read = redis.Redis.from_url(f"redis://{address}", protocol=3, cache_config=CacheConfig())

    def gets():
        return node.info("commandstats").get("cmdstat_get", {}).get("calls", 0)

    def await_value(expected, after):
        deadline = time.monotonic() + 10
        while time.monotonic() < deadline:
            before = gets()
            # redis-py does not cache missing keys.
            if read.get("cached") == expected and (expected is None or gets() == before):
                return
            time.sleep(0.01)
        raise AssertionError(f"the cache did not return {expected} after {after}")

    for change, expected in [
        ("SET cached new", b"new"),
        ("DEL cached", None),
        ("PEXPIRE cached 500", None),
        ("FLUSHALL", None),
    ]:
        write.set("cached", "old")
        await_value(b"old", "the first SET")
        write.execute_command(*change.split())
        await_value(expected, change)


for version in (2, 3):
    nodes = [connect(address, version) for address in ADDRESSES]
    use(nodes[0], nodes[1])
    lock(nodes[0])
    keep_session(nodes[1], nodes[2])
    limit(nodes[0], nodes[1])

start_with_a_node_down(ADDRESSES[1])

django.conf.settings.configure(
    CACHES={
        str(at): {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://{address}"}
        for at, address in enumerate(ADDRESSES)
    }
)
use_django()

cache(connect(ADDRESSES[0], 3), ADDRESSES[1])
