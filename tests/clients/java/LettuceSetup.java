import io.lettuce.core.ClientOptions.DisconnectedBehavior;
import io.lettuce.core.ClientOptions;
import io.lettuce.core.LMoveArgs;
import io.lettuce.core.ReadFrom;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.ScriptOutputType;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.api.sync.RedisClusterCommands;
import io.lettuce.core.pubsub.RedisPubSubAdapter;
import io.lettuce.core.pubsub.StatefulRedisPubSubConnection;
import io.lettuce.core.resource.ClientResources;
import java.util.List;
import java.util.function.Consumer;

record LettuceSetup(
    RedisClusterCommands<String, String> commands,
    RedisClusterCommands<String, String> blocking,
    StatefulRedisPubSubConnection<String, String> subscriber
) implements Client {
    private static final ClientResources RESOURCES = ClientResources.create();

    static void start(Setup setup) throws Exception {
        String addresses = String.join(",", setup.addresses());
        var client = switch (setup.mode()) {
            case "plain" -> connect(uri("redis://" + addresses));
            case "sentinel" -> connect(uri("redis-sentinel://" + addresses + "#" + Setup.MASTER_NAME));
            default -> connectCluster(setup, uri("redis://" + addresses));
        };
        new Workloads(setup, client).start();
    }

    private static RedisURI uri(String text) {
        var uri = RedisURI.create(text);
        uri.setAuthentication(Setup.USER, Setup.PASSWORD.toCharArray());
        uri.setTimeout(Setup.TIMEOUT);
        uri.getSentinels().forEach(sentinel -> sentinel.setTimeout(Setup.TIMEOUT));
        return uri;
    }

    private static Client connect(RedisURI uri) {
        var client = RedisClient.create(RESOURCES, uri);
        client.setOptions(ClientOptions.builder().disconnectedBehavior(DisconnectedBehavior.REJECT_COMMANDS).build());
        return new LettuceSetup(client.connect().sync(), client.connect().sync(), client.connectPubSub());
    }

    private static Client connectCluster(Setup setup, RedisURI uri) {
        var client = RedisClusterClient.create(RESOURCES, uri);
        var refresh = ClusterTopologyRefreshOptions.builder().enablePeriodicRefresh(Setup.REFRESH).build();
        client.setOptions(ClusterClientOptions.builder()
            .disconnectedBehavior(DisconnectedBehavior.REJECT_COMMANDS)
            .topologyRefreshOptions(refresh)
            .build());
        var connection = client.connect();
        if (setup.mode().equals("readonly")) {
            connection.setReadFrom(ReadFrom.ANY);
        }
        setup.repeat("all-masters", () -> connection.sync().dbsize());
        // Lettuce sends SCRIPT LOAD to every listed node, whatever its role.
        setup.repeat("all-nodes", () -> connection.sync().scriptLoad("return 1"));
        return new LettuceSetup(connection.sync(), client.connect().sync(), client.connectPubSub());
    }

    @Override
    public long incr(String key) {
        return commands.incr(key);
    }

    @Override
    public String get(String key) {
        return commands.get(key);
    }

    @Override
    public long eval(String script, List<String> keys, String argument) {
        return commands.<Long>eval(script, ScriptOutputType.INTEGER, keys.toArray(String[]::new), argument);
    }

    @Override
    public void publish(String channel, String message) {
        commands.publish(channel, message);
    }

    @Override
    public void subscribe(String channel, Consumer<String> receiver) {
        subscriber.addListener(new RedisPubSubAdapter<>() {
            @Override
            public void message(String source, String message) {
                receiver.accept(message);
            }
        });
        subscriber.sync().subscribe(channel);
    }

    @Override
    public String take(String queue, String taken) {
        return blocking.blmove(queue, taken, LMoveArgs.Builder.rightLeft(), TAKE_SECONDS);
    }
}
