<?php

// Increments a counter in a locked session. `src/failover/frameworks.rs` describes the input
// and output.

declare(strict_types=1);

$url = parse_url(getenv('REDIS_URL'));
$scheme = $url['scheme'] === 'rediss' ? 'tls' : 'tcp';
$options = http_build_query(['auth' => $url['pass'], 'timeout' => 5, 'read_timeout' => 5]);
ini_set('session.save_handler', 'redis');
ini_set('session.save_path', "$scheme://{$url['host']}:{$url['port']}?$options");
ini_set('session.use_cookies', '0');
ini_set('redis.session.locking_enabled', '1');
// Seconds until a lock expires whose holder lost its connection.
ini_set('redis.session.lock_expire', '10');
// Wait for the lock for up to 20 s. The default is 20 ms.
ini_set('redis.session.lock_wait_time', '20000');
ini_set('redis.session.lock_retries', '1000');

// phpredis reports a failed lock or write only as a notice or warning.
set_error_handler(function (int $level, string $message) use (&$failed): bool {
    fwrite(STDERR, "$message\n");
    return $failed = true;
});

while (($line = fgets(STDIN)) !== false) {
    $failed = false;
    try {
        session_id(trim($line));
        session_start();
        $count = $_SESSION['count'] = ($_SESSION['count'] ?? 0) + 1;
        // Take as long as a short request, so that requests overlap.
        usleep(20_000);
        session_write_close();
    } catch (RedisException $error) {
        fwrite(STDERR, "{$error->getMessage()}\n");
        $failed = true;
        session_abort();
    }
    fwrite(STDOUT, $failed ? "failed\n" : 'acked ' . trim($line) . "=$count\n");
}
