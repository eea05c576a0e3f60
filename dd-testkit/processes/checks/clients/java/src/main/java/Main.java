import java.util.List;
import java.util.Map;
import java.util.Set;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.params.SetParams;

/** Jedis: one node is written, another one read. */
public final class Main {
    private static void equal(Object actual, Object expected) {
        if (!expected.equals(actual)) {
            throw new AssertionError(actual + " instead of " + expected);
        }
    }

    public static void main(String[] addresses) {
        try (var write = new Jedis(HostAndPort.from(addresses[0]));
                var read = new Jedis(HostAndPort.from(addresses[1]))) {
            write.flushDB();
            write.set("text", "zwei ü");
            write.set("ends", "x", SetParams.setParams().ex(100));
            write.incrBy("one", 5);
            write.sadd("set", "a", "b");
            write.hset("hash", Map.of("f", "1"));
            write.zadd("zset", Map.of("a", 1.0, "b", 2.5));
            var together = write.multi();
            together.incr("one");
            together.hincrBy("hash", "f", 2);
            equal(together.exec(), List.of(6L, 3L));
            equal(write.waitReplicas(2, 10_000), 2L);

            equal(read.get("text"), "zwei ü");
            equal(read.get("one"), "6");
            equal(read.ttl("ends") > 0, true);
            equal(read.smembers("set"), Set.of("a", "b"));
            equal(read.hgetAll("hash"), Map.of("f", "3"));
            equal(read.zrange("zset", 0, -1), List.of("a", "b"));
            equal(read.zscore("zset", "b"), 2.5);
            equal((long) read.scan("0").getResult().size(), read.dbSize());
        }
    }
}
