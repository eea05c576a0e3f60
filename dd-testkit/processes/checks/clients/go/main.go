// Program clients writes to one node with go-redis, and reads from another with go-redis,
// valkey-go and rueidis.
package main

import (
	"context"
	"fmt"
	"os"
	"reflect"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
	"github.com/valkey-io/valkey-go"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func equal(actual, expected any) {
	if !reflect.DeepEqual(actual, expected) {
		panic(fmt.Sprintf("%v instead of %v", actual, expected))
	}
}

// invalidate checks that each change made through write evicts the value that get has cached.
func invalidate(ctx context.Context, write *redis.Client, get func() (value string, hit bool)) {
	awaitHit := func(expected, after string) {
		deadline := time.Now().Add(10 * time.Second)
		for value, hit := get(); value != expected || !hit; value, hit = get() {
			if time.Now().After(deadline) {
				panic(fmt.Sprintf("%q (hit: %v) instead of %q after %s", value, hit, expected, after))
			}
			time.Sleep(10 * time.Millisecond)
		}
	}
	for _, change := range []struct {
		command  []any
		expected string
	}{
		{[]any{"SET", "cached", "new"}, "new"},
		{[]any{"DEL", "cached"}, ""},
		{[]any{"PEXPIRE", "cached", 500}, ""},
		{[]any{"FLUSHALL"}, ""},
	} {
		check(write.Set(ctx, "cached", "old", 0).Err())
		awaitHit("old", "the first SET")
		check(write.Do(ctx, change.command...).Err())
		awaitHit(change.expected, fmt.Sprint(change.command))
	}
}

// cache runs valkey-go and rueidis with their default options, which enable client-side caching.
func cache(ctx context.Context, write *redis.Client, address string) {
	valkeyClient, err := valkey.NewClient(valkey.ClientOption{InitAddress: []string{address}})
	check(err)
	defer valkeyClient.Close()
	invalidate(ctx, write, func() (string, bool) {
		reply := valkeyClient.DoCache(ctx, valkeyClient.B().Get().Key("cached").Cache(), time.Hour)
		value, err := reply.ToString()
		if !valkey.IsValkeyNil(err) {
			check(err)
		}
		return value, reply.IsCacheHit()
	})

	rueidisClient, err := rueidis.NewClient(rueidis.ClientOption{InitAddress: []string{address}})
	check(err)
	defer rueidisClient.Close()
	invalidate(ctx, write, func() (string, bool) {
		reply := rueidisClient.DoCache(ctx, rueidisClient.B().Get().Key("cached").Cache(), time.Hour)
		value, err := reply.ToString()
		if !rueidis.IsRedisNil(err) {
			check(err)
		}
		return value, reply.IsCacheHit()
	})
}

func main() {
	ctx := context.Background()
	connect := func(address string) *redis.Client {
		return redis.NewClient(&redis.Options{Addr: address})
	}
	write, read := connect(os.Args[1]), connect(os.Args[2])
	check(write.FlushDB(ctx).Err())

	data := "\x00\xff\r\n"
	check(write.Set(ctx, "bytes", data, 0).Err())
	check(write.Set(ctx, "ends", "x", time.Minute).Err())
	check(write.IncrBy(ctx, "one", 5).Err())
	check(write.SAdd(ctx, "set", "a", data).Err())
	check(write.HSet(ctx, "hash", "f", 1, "g", "x").Err())
	check(write.ZAdd(ctx, "zset", redis.Z{Score: 2.5, Member: "b"}, redis.Z{Score: 1, Member: "a"}).Err())
	together, err := write.TxPipelined(ctx, func(pipe redis.Pipeliner) error {
		pipe.Incr(ctx, "one")
		pipe.HIncrBy(ctx, "hash", "f", 2)
		return nil
	})
	check(err)
	equal(together[0].(*redis.IntCmd).Val(), int64(6))
	confirmed, err := write.Wait(ctx, 2, 10*time.Second).Result()
	check(err)
	equal(confirmed, int64(2))

	equal(read.Get(ctx, "bytes").Val(), data)
	equal(read.Get(ctx, "none").Err(), redis.Nil)
	equal(read.Get(ctx, "one").Val(), "6")
	equal(read.TTL(ctx, "ends").Val() > 0, true)
	equal(read.SIsMember(ctx, "set", data).Val(), true)
	equal(read.HGetAll(ctx, "hash").Val(), map[string]string{"f": "3", "g": "x"})
	equal(read.ZRangeWithScores(ctx, "zset", 0, -1).Val(), []redis.Z{{Score: 1, Member: "a"}, {Score: 2.5, Member: "b"}})
	names := 0
	for all := read.Scan(ctx, 0, "", 2).Iterator(); all.Next(ctx); {
		names++
	}
	equal(int64(names), read.DBSize(ctx).Val())

	listener := read.Subscribe(ctx, "news")
	_, err = listener.Receive(ctx)
	check(err)
	check(write.Publish(ctx, "news", data).Err())
	message, err := listener.ReceiveMessage(ctx)
	check(err)
	equal(message.Payload, data)

	cache(ctx, write, os.Args[2])
}
