<?php
// Usage: phpredis.php basics PORT KEY...        with a key of each shard
//        phpredis.php COMMAND PORT DOWN HEALTHY  prints how the command ends while the shard of the key DOWN is down
declare(strict_types=1);

function expect(string $what, mixed $expected, mixed $actual): void
{
    if ($actual !== $expected) {
        throw new UnexpectedValueException("$what returned " . json_encode($actual) . ', not ' . json_encode($expected));
    }
}

function basics(Redis $redis, string $a, string $b, string $c): string
{
    expect('MSET', true, $redis->mset([$a => '1', $b => '2', $c => '3']));
    expect('MGET', ['1', false, '2', '3'], $redis->mget([$a, 'missing', $b, $c]));
    expect('MULTI', [2, 3, '3'], $redis->multi()->incr($a)->incr($b)->get($c)->exec());

    $redis->watch($c);
    $redis->incr($c);
    expect('MULTI after a watched key changed', false, $redis->multi()->incr($a)->incr($b)->exec());

    $script = "return redis.call('INCRBY', KEYS[1], redis.call('GET', KEYS[2]) * ARGV[1])";
    expect('EVAL', 32, $redis->eval($script, [$a, $b, 10], 2));
    expect('EVALSHA', 7, $redis->evalSha(sha1($script), [$b, $c, 1], 2));

    $numbers = range(1, 200);
    $redis->pipeline();
    foreach ($numbers as $number) {
        $redis->incrBy("scan:$number", $number);
    }
    expect('a pipeline', $numbers, $redis->exec());

    $found = [];
    $cursor = null;
    while (($page = $redis->scan($cursor, 'scan:*', 10)) !== false) {
        $found = array_unique([...$found, ...$page]);
    }
    sort($found, SORT_NATURAL);
    expect('SCAN', array_map(fn (int $number) => "scan:$number", $numbers), $found);
    return 'right';
}

function outage(Redis $redis, string $command, string $down, string $healthy): string
{
    try {
        $outcome = json_encode(match ($command) {
            'GET' => $redis->get($down),
            'SET' => $redis->set($down, '1'),
            'MGET' => $redis->mget([$healthy, $down]),
            'HGETALL' => $redis->hGetAll($down),
            'SMEMBERS' => $redis->sMembers($down),
            'LRANGE' => $redis->lRange($down, 0, -1),
        });
    } catch (RedisException) {
        $outcome = 'exception';
    }
    expect('getLastError', 1, preg_match('/TIMEOUT|UNAVAILABLE/', $redis->getLastError() ?? ''));
    expect('the next command', 1, $redis->exists($healthy));
    return $outcome;
}

[, $check, $port] = $argv;
$keys = array_slice($argv, 3);
$redis = new Redis();
$redis->connect('127.0.0.1', (int) $port);
echo $check === 'basics' ? basics($redis, ...$keys) : outage($redis, $check, ...$keys), "\n";
