import java.time.Duration;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.api.map.event.EntryExpiredListener;
import org.redisson.api.options.LocalCachedMapOptions;

/** Workloads for the objects that Redisson builds from scripts and pub/sub. */
record RedissonObjects(Setup setup, RedissonClient redisson) {
    private static final int EXPIRING_ENTRIES = 100;
    private static final long OTHER_THREAD = -2;

    void start() {
        heldLocks();
        setup.repeat("contended-lock", this::contendedLock);
        localCache();
        new Thread(() -> setup.once("expiry-listener", this::expiryListener)).start();
    }

    /** These locks are never released, so the watchdog must renew them through all events. */
    private void heldLocks() {
        for (String tag : Workloads.TAGS) {
            RLock lock = redisson.getLock(setup.key("held" + tag));
            lock.lock();
            setup.repeat("held-lock" + tag, () -> {
                if (!lock.isLocked()) {
                    setup.report("held-lock" + tag, "expired", "the watchdog did not renew the lock");
                    lock.lock();
                }
            });
        }
    }

    private void contendedLock() throws Exception {
        RLock lock = redisson.getLock(setup.key("contended:" + UUID.randomUUID()));
        lock.lock(10, TimeUnit.MINUTES);
        var waiter = lock.tryLockAsync(5, 60, TimeUnit.SECONDS, OTHER_THREAD).toCompletableFuture();
        Thread.sleep(300);
        if (waiter.getNow(false)) {
            setup.report("contended-lock", "wrong", "two holders");
        }
        lock.unlock();
        if (!waiter.get(10, TimeUnit.SECONDS)) {
            throw new IllegalStateException("the waiter did not get the lock");
        }
    }

    private void localCache() {
        var options = LocalCachedMapOptions.<String, String>name(setup.key("local-cache"));
        var writer = redisson.getLocalCachedMap(options);
        var reader = redisson.getLocalCachedMap(options);
        setup.repeat("local-cache", () -> {
            String value = UUID.randomUUID().toString();
            writer.fastPut("price", value);
            Setup.await("not invalidated", Setup.TIMEOUT, () -> value.equals(reader.get("price")));
        });
    }

    /** The eviction script stops publishing as soon as PUBLISH counts no subscriber. */
    private void expiryListener() throws Exception {
        var cache = redisson.<String, String>getMapCache(setup.key("expiring"));
        var expired = ConcurrentHashMap.<String>newKeySet();
        cache.addListener((EntryExpiredListener<String, String>) event -> expired.add(event.getKey()));
        for (int i = 0; i < EXPIRING_ENTRIES; i++) {
            cache.fastPut("entry" + i, "value", 1, TimeUnit.SECONDS);
        }
        Setup.await("expiry events are missing", Duration.ofSeconds(40), () -> expired.size() == EXPIRING_ENTRIES);
    }
}
