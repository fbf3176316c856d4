import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.cache.CacheManager;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.data.redis.core.RedisCallback;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.core.script.RedisScript;
import org.springframework.data.redis.listener.ChannelTopic;
import org.springframework.data.redis.listener.RedisMessageListenerContainer;
import org.springframework.session.Session;
import org.springframework.session.SessionRepository;
import org.springframework.session.data.redis.RedisIndexedSessionRepository;
import org.springframework.session.events.SessionExpiredEvent;

record SpringSetup(Setup setup, ConfigurableApplicationContext app, StringRedisTemplate template) implements Client {
    static void start(Setup setup) throws Exception {
        var app = new SpringApplicationBuilder(SpringShop.class)
            .properties("shop.sessions=" + setup.key("session"))
            .properties(addressProperties(setup))
            .run();
        var client = new SpringSetup(setup, app, app.getBean(StringRedisTemplate.class));
        var sessions = app.getBean(RedisIndexedSessionRepository.class);
        new Workloads(setup, client).start();
        setup.repeat("cache-manager", client::cacheManager);
        setup.repeat("session", () -> client.session(sessions));
        setup.check("session-expiry", () -> client.sessionExpiry(sessions));
        if (setup.mode().equals("cluster")) {
            RedisCallback<Long> size = connection -> connection.serverCommands().dbSize();
            setup.repeat("all-masters", () -> client.template.execute(size));
        }
    }

    private static String[] addressProperties(Setup setup) {
        String addresses = String.join(",", setup.addresses());
        var properties = switch (setup.mode()) {
            case "plain" -> List.of("host=" + addresses.split(":")[0], "port=" + addresses.split(":")[1]);
            case "sentinel" -> List.of("sentinel.master=" + Setup.MASTER_NAME, "sentinel.nodes=" + addresses);
            default -> List.of("cluster.nodes=" + addresses);
        };
        return properties.stream().map(property -> "spring.data.redis." + property).toArray(String[]::new);
    }

    private void cacheManager() throws Exception {
        var cache = app.getBean(CacheManager.class).getCache(setup.key("prices"));
        String value = UUID.randomUUID().toString();
        // Spring may write asynchronously.
        cache.put("price", value);
        Setup.await("not cached", Setup.TIMEOUT, () -> value.equals(cache.get("price", String.class)));
    }

    private <S extends Session> void session(SessionRepository<S> sessions) {
        S session = sessions.createSession();
        session.setAttribute("cart", "full");
        sessions.save(session);
        S found = sessions.findById(session.getId());
        if (found == null || !"full".equals(found.getAttribute("cart"))) {
            setup.report("session", "lost", session.getId());
        }
    }

    private <S extends Session> void sessionExpiry(SessionRepository<S> sessions) throws Exception {
        var expired = ConcurrentHashMap.<String>newKeySet();
        app.addApplicationListener(event -> {
            if (event instanceof SessionExpiredEvent expiry) {
                expired.add(expiry.getSessionId());
            }
        });
        S session = sessions.createSession();
        session.setMaxInactiveInterval(Duration.ofSeconds(2));
        sessions.save(session);
        Setup.await("no expiry event", Duration.ofSeconds(20), () -> expired.contains(session.getId()));
    }

    @Override
    public long incr(String key) {
        return template.opsForValue().increment(key);
    }

    @Override
    public String get(String key) {
        return template.opsForValue().get(key);
    }

    @Override
    public long eval(String script, List<String> keys, String argument) {
        return template.execute(RedisScript.of(script, Long.class), keys, argument);
    }

    @Override
    public void publish(String channel, String message) {
        template.convertAndSend(channel, message);
    }

    @Override
    public void subscribe(String channel, Consumer<String> receiver) {
        var container = new RedisMessageListenerContainer();
        container.setConnectionFactory(template.getRequiredConnectionFactory());
        container.addMessageListener(
            (message, pattern) -> receiver.accept(new String(message.getBody(), StandardCharsets.UTF_8)),
            new ChannelTopic(channel));
        container.afterPropertiesSet();
        container.start();
    }

    @Override
    public String take(String queue, String taken) {
        return template.opsForList().rightPopAndLeftPush(queue, taken, Duration.ofSeconds(TAKE_SECONDS));
    }
}
