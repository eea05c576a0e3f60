"""A Celery producer and worker.

`src/failover/frameworks.rs` describes the input and output. Set STOCK_CELERY=1 to run without
`RetryingQoS`, which loses jobs.
"""

import json
import os
import ssl
import sys
import threading
import time
import traceback
from typing import Any

from celery import Celery
from kombu.exceptions import OperationalError
from kombu.message import Message
from kombu.transport.redis import Channel, QoS
from redis import Redis, RedisError
from redis.connection import AbstractConnection

URL = os.environ["REDIS_URL"]

app = Celery(broker=URL)
app.conf.update(
    broker_connection_max_retries=None,
    broker_transport_options={
        "socket_timeout": 5,
        "socket_connect_timeout": 5,
        # A job that was reserved during a failover returns to the queue after this many seconds.
        "visibility_timeout": 10,
        "unacked_mutex_expire": 10,
    },
    broker_use_ssl=URL.startswith("rediss:") and {"ssl_cert_reqs": ssl.CERT_REQUIRED},
    task_acks_late=True,
)


def say(line: str) -> None:
    """Write a line to the real standard output, which Celery redirects to its log."""
    os.write(1, f"{line}\n".encode())


class RetryingQoS(QoS):
    """Retries the write that reserves a popped job. Kombu drops the job if that write fails."""

    def append(self, message: Message, delivery_tag: str) -> None:
        while True:
            try:
                return super().append(message, delivery_tag)
            except RedisError:
                say(f"retrying {message.headers['id']}")
                time.sleep(0.5)


@app.task(name="job")
def job(job_id: str) -> None:
    say(f"ran {job_id}")


def report_pops() -> None:
    """Make redis-py report every BRPOP and its reply."""
    send_command, parse_response = AbstractConnection.send_command, Redis.parse_response

    def send(self: AbstractConnection, *words: Any, **options: Any) -> None:
        send_command(self, *words, **options)
        if words[0] == "BRPOP":
            say("brpop")

    def parse(self: Redis, connection: AbstractConnection, name: str, **options: Any) -> Any:
        reply = parse_response(self, connection, name, **options)
        if name == "BRPOP":
            say(f"popped {json.loads(reply[1])['headers']['id'] if reply else ''}")
        return reply

    AbstractConnection.send_command, Redis.parse_response = send, parse


def produce() -> None:
    for line in sys.stdin:
        job_id = line.strip()
        try:
            job.apply_async([job_id], task_id=job_id)
            say(f"acked {job_id}")
        except OperationalError:
            traceback.print_exc()
            say("failed")
    os._exit(0)


if not os.environ.get("STOCK_CELERY"):
    Channel.QoS = RetryingQoS
report_pops()
threading.Thread(target=produce, daemon=True).start()
app.worker_main(["--quiet", "worker", "--pool=solo", "--without-mingle", "--without-gossip"])
