import java.util.List;
import java.util.function.Consumer;
import org.redisson.Redisson;
import org.redisson.api.RScript;
import org.redisson.api.RedissonClient;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;
import org.redisson.config.ShardedSubscriptionMode;

record RedissonSetup(Setup setup, RedissonClient redisson) implements Client {
    static void start(Setup setup) throws Exception {
        var redisson = connect(setup);
        new Workloads(setup, new RedissonSetup(setup, redisson)).start();
        new RedissonObjects(setup, redisson).start();
        if (setup.mode().equals("cluster")) {
            setup.repeat("all-masters", () -> redisson.getKeys().count());
        }
    }

    private static RedissonClient connect(Setup setup) {
        String[] urls = setup.addresses().stream().map(address -> "redis://" + address).toArray(String[]::new);
        var config = new Config().setUsername(Setup.USER).setPassword(Setup.PASSWORD).setCodec(StringCodec.INSTANCE);
        config.setNettyThreads(2).setThreads(2);
        switch (setup.mode()) {
            case "plain" -> config.useSingleServer().setAddress(urls[0]);
            case "sentinel" -> config.useSentinelServers()
                .setMasterName(Setup.MASTER_NAME)
                .setCheckSentinelsList(System.getenv("CLIENTS_ANNOUNCED") == null)
                .addSentinelAddress(urls);
            default -> config.useClusterServers()
                .setShardedSubscriptionMode(ShardedSubscriptionMode.OFF)
                .addNodeAddress(urls);
        }
        return Redisson.create(config);
    }

    @Override
    public long incr(String key) {
        return redisson.getAtomicLong(key).incrementAndGet();
    }

    @Override
    public String get(String key) {
        return redisson.<String>getBucket(key).get();
    }

    @Override
    public long eval(String script, List<String> keys, String argument) {
        return redisson.getScript().<Long>eval(
            keys.get(0), RScript.Mode.READ_WRITE, script, RScript.ReturnType.LONG, List.<Object>copyOf(keys), argument);
    }

    @Override
    public void publish(String channel, String message) {
        redisson.getTopic(channel).publish(message);
    }

    @Override
    public void subscribe(String channel, Consumer<String> receiver) {
        redisson.getTopic(channel).addListener(String.class, (source, message) -> receiver.accept(message));
    }

    @Override
    public String take(String queue, String taken) throws Exception {
        String job = redisson.<String>getBlockingQueue(queue).takeLastAndOfferFirstTo(taken);
        if (job == null) {
            setup.report("queue", "wrong", "a wait without a timeout returned null");
        }
        return job;
    }
}
