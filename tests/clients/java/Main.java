import java.io.IOException;

/** Runs the setups that its arguments name, until its input ends. ../README.md describes the output. */
final class Main {
    public static void main(String[] names) throws IOException {
        for (String name : names) {
            String[] parts = name.split("/");
            var setup = new Setup(parts[0], parts[1]);
            setup.once("connect", () -> start(setup));
        }
        System.in.readAllBytes();
        Runtime.getRuntime().halt(0);
    }

    private static void start(Setup setup) throws Exception {
        switch (setup.library()) {
            case "jedis" -> JedisSetup.start(setup);
            case "lettuce" -> LettuceSetup.start(setup);
            case "spring" -> SpringSetup.start(setup);
            case "vertx" -> VertxSetup.start(setup);
            case "redisson" -> RedissonSetup.start(setup);
            default -> throw new IllegalArgumentException(setup.library());
        }
    }
}
