import java.util.List;
import java.util.function.Consumer;
import java.util.stream.Collectors;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisPubSub;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.args.ListDirection;

record JedisSetup(Setup setup, UnifiedJedis jedis) implements Client {
    static void start(Setup setup) throws Exception {
        var addresses = setup.addresses().stream().map(HostAndPort::from).collect(Collectors.toSet());
        var config = DefaultJedisClientConfig.builder()
            .user(Setup.USER)
            .password(Setup.PASSWORD)
            .socketTimeoutMillis(5000)
            .blockingSocketTimeoutMillis(10_000)
            .build();
        UnifiedJedis jedis = switch (setup.mode()) {
            case "plain" -> RedisClient.builder().hostAndPort(addresses.iterator().next()).clientConfig(config).build();
            case "sentinel" -> RedisSentinelClient.builder()
                .masterName(Setup.MASTER_NAME)
                .sentinels(addresses)
                .clientConfig(config)
                .build();
            default -> RedisClusterClient.builder()
                .nodes(addresses)
                .maxAttempts(1)
                .topologyRefreshPeriod(Setup.REFRESH)
                .clientConfig(config)
                .build();
        };
        new Workloads(setup, new JedisSetup(setup, jedis)).start();
        if (setup.mode().equals("cluster")) {
            setup.repeat("all-masters", () -> jedis.scriptLoad("return 1"));
        }
    }

    @Override
    public long incr(String key) {
        return jedis.incr(key);
    }

    @Override
    public String get(String key) {
        return jedis.get(key);
    }

    @Override
    public long eval(String script, List<String> keys, String argument) {
        return (Long) jedis.eval(script, keys, List.of(argument));
    }

    @Override
    public void publish(String channel, String message) {
        jedis.publish(channel, message);
    }

    @Override
    public void subscribe(String channel, Consumer<String> receiver) {
        setup.consume("subscriber", () -> jedis.subscribe(new JedisPubSub() {
            @Override
            public void onMessage(String source, String message) {
                receiver.accept(message);
            }
        }, channel));
    }

    @Override
    public String take(String queue, String taken) {
        return jedis.blmove(queue, taken, ListDirection.RIGHT, ListDirection.LEFT, TAKE_SECONDS);
    }
}
