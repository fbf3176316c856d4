import io.vertx.core.Future;
import io.vertx.core.Vertx;
import io.vertx.redis.client.Command;
import io.vertx.redis.client.Redis;
import io.vertx.redis.client.RedisClientType;
import io.vertx.redis.client.RedisOptions;
import io.vertx.redis.client.Request;
import io.vertx.redis.client.Response;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;

record VertxSetup(Setup setup, Redis redis) implements Client {
    private static final Vertx VERTX = Vertx.vertx();

    static void start(Setup setup) throws Exception {
        var type = switch (setup.mode()) {
            case "plain" -> RedisClientType.STANDALONE;
            case "sentinel" -> RedisClientType.SENTINEL;
            default -> RedisClientType.CLUSTER;
        };
        var options = new RedisOptions().setType(type).setMasterName(Setup.MASTER_NAME).setMaxPoolSize(16);
        for (String address : setup.addresses()) {
            options.addConnectionString("redis://" + Setup.USER + ":" + Setup.PASSWORD + "@" + address);
        }
        var client = new VertxSetup(setup, Redis.createClient(VERTX, options));
        new Workloads(setup, client).start();
        if (type == RedisClientType.CLUSTER) {
            setup.repeat("all-masters", () -> client.call(Command.DBSIZE));
        }
    }

    private static <T> T result(Future<T> future) throws Exception {
        return future.toCompletionStage().toCompletableFuture().get(Setup.TIMEOUT.toSeconds(), TimeUnit.SECONDS);
    }

    private Response call(Command command, Object... arguments) throws Exception {
        return result(redis.send(Request.cmd(command, arguments)));
    }

    @Override
    public long incr(String key) throws Exception {
        return call(Command.INCR, key).toLong();
    }

    @Override
    public String get(String key) throws Exception {
        return Objects.toString(call(Command.GET, key), null);
    }

    @Override
    public long eval(String script, List<String> keys, String argument) throws Exception {
        var request = Request.cmd(Command.EVAL).arg(script).arg(keys.size());
        keys.forEach(request::arg);
        return result(redis.send(request.arg(argument))).toLong();
    }

    @Override
    public void publish(String channel, String message) throws Exception {
        call(Command.PUBLISH, channel, message);
    }

    @Override
    public void subscribe(String channel, Consumer<String> receiver) {
        // Vert.x leaves reconnecting to the application.
        setup.consume("subscriber", () -> {
            var connection = result(redis.connect());
            try {
                var ended = new CompletableFuture<Void>();
                connection.endHandler(ended::complete);
                connection.exceptionHandler(ended::completeExceptionally);
                connection.handler(push -> {
                    if (push.get(0).toString().equals("message")) {
                        receiver.accept(push.get(2).toString());
                    }
                });
                result(connection.send(Request.cmd(Command.SUBSCRIBE, channel)));
                ended.get();
            } finally {
                connection.close();
            }
        });
    }

    @Override
    public String take(String queue, String taken) throws Exception {
        return Objects.toString(call(Command.BLMOVE, queue, taken, "RIGHT", "LEFT", TAKE_SECONDS), null);
    }
}
