// ioredis behind rate-limiter-flexible, and node-redis behind connect-redis and express-rate-limit: one node is written,
// another one read.
import assert from "node:assert/strict";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import { RedisStore } from "connect-redis";
import { Redis } from "ioredis";
import { Redis as Valkey } from "iovalkey";
import { RedisStore as Counts } from "rate-limit-redis";
import { RateLimiterRedis, RateLimiterValkey } from "rate-limiter-flexible";
import { createClient } from "redis";

const addresses = process.argv.slice(2);

async function useIoredis(write, read) {
  await write.flushdb();
  const data = Buffer.from([0, 255, 13, 10, 128]);
  await write.set("bytes", data);
  await write.set("ends", "x", "EX", 100);
  await write.mset({ one: 1, two: "zwei ü" });
  await write.incrby("one", 4);
  await write.sadd("set", "a", "b");
  await write.hset("hash", { f: 1, g: "x" });
  await write.hincrby("hash", "f", 2);
  await write.zadd("zset", 1, "a", 2.5, "b");
  const results = await write.multi().incr("one").get("one").exec();
  assert.deepEqual(results, [[null, 6], [null, "6"]]);
  assert.equal(await write.wait(2, 10_000), 2);

  assert.deepEqual(await read.getBuffer("bytes"), data);
  assert.deepEqual(await read.mget("one", "two", "none"), ["6", "zwei ü", null]);
  assert.ok((await read.ttl("ends")) > 0);
  assert.deepEqual((await read.smembers("set")).sort(), ["a", "b"]);
  assert.deepEqual(await read.hgetall("hash"), { f: "3", g: "x" });
  assert.deepEqual(await read.zrange("zset", 0, -1, "WITHSCORES"), ["a", "1", "b", "2.5"]);
  const names = [];
  for await (const part of read.scanStream()) names.push(...part);
  assert.equal(names.length, await read.dbsize());

  const pipeline = write.pipeline();
  for (let at = 0; at < 1000; at++) pipeline.incr("many");
  assert.equal((await pipeline.exec()).at(-1)[1], 1000);

  const listener = read.duplicate();
  await listener.subscribe("news");
  const message = once(listener, "message");
  await write.publish("news", "hello");
  assert.deepEqual(await message, ["news", "hello"]);
  listener.disconnect();
}

// Sessions of a web application.
async function keepSession(write, read) {
  const session = { cookie: { originalMaxAge: 60_000 }, user: "ann" };
  await new RedisStore({ client: write }).set("id", session);
  assert.equal(await write.wait(2, 10_000), 2);
  assert.deepEqual(await new RedisStore({ client: read }).get("id"), session);
}

// Requests to two nodes count together.
async function limitWithIoredis(write, read) {
  const settings = { keyPrefix: "limit", points: 3, duration: 60 };
  const [there, here] = [write, read].map((storeClient) => new RateLimiterRedis({ ...settings, storeClient }));
  await there.consume("ann", 2);
  assert.equal(await write.wait(2, 10_000), 2);
  assert.equal((await here.consume("ann")).remainingPoints, 0);
  await assert.rejects(here.consume("ann"), (refusal) => refusal.msBeforeNext > 0);
}

// This limiter's script calls `server.call`, which is Valkey's name for `redis.call`.
async function limitWithValkey(write, read) {
  const settings = { keyPrefix: "valkey-limit", points: 3, duration: 60 };
  const [there, here] = [write, read].map((storeClient) => new RateLimiterValkey({ ...settings, storeClient }));
  await there.consume("ann", 2);
  assert.equal(await write.wait(2, 10_000), 2);
  assert.equal((await here.consume("ann")).remainingPoints, 0);
  await assert.rejects(here.consume("ann"), (refusal) => refusal.msBeforeNext > 0);
}

async function limitWithExpress(write, read) {
  const [there, here] = [write, read].map((client) => {
    const store = new Counts({ sendCommand: (...words) => client.sendCommand(words) });
    store.init({ windowMs: 60_000 });
    return store;
  });
  assert.equal((await there.increment("ann")).totalHits, 1);
  assert.equal(await write.wait(2, 10_000), 2);
  const { totalHits, resetTime } = await here.increment("ann");
  assert.equal(totalHits, 2);
  assert.ok(resetTime > new Date());
}

// Each change on another node evicts the value from node-redis's client-side cache.
async function cache(write, address) {
  const read = await createClient({ url: `redis://${address}`, RESP: 3, clientSideCache: { ttl: 0 } }).connect();
  const hits = () => read.clientSideCache.stats().hitCount;
  async function awaitHit(expected, after) {
    for (const deadline = Date.now() + 10_000; Date.now() < deadline; await sleep(10)) {
      const before = hits();
      if ((await read.get("cached")) === expected && hits() > before) return;
    }
    assert.fail(`no cache hit with ${expected} after ${after}`);
  }
  for (const [change, expected] of [
    [["SET", "cached", "new"], "new"],
    [["DEL", "cached"], null],
    [["PEXPIRE", "cached", "500"], null],
    [["FLUSHALL"], null],
  ]) {
    await write.set("cached", "old");
    await awaitHit("old", "the first SET");
    await write.sendCommand(change);
    await awaitHit(expected, change.join(" "));
  }
  read.destroy();
}

const clients = addresses.map((address) => new Redis(`redis://${address}`));
await useIoredis(clients[0], clients[1]);
await limitWithIoredis(clients[0], clients[1]);
clients.forEach((client) => client.disconnect());

const valkeys = addresses.map((address) => new Valkey(`redis://${address}`));
await limitWithValkey(valkeys[0], valkeys[1]);
valkeys.forEach((client) => client.disconnect());

const others = addresses.map((address) => createClient({ url: `redis://${address}` }));
await Promise.all(others.map((client) => client.connect()));
await keepSession(others[0], others[1]);
await limitWithExpress(others[0], others[1]);
await cache(others[0], addresses[1]);
others.forEach((client) => client.destroy());
