import java.util.List;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicReference;

/** The workloads that every library runs. */
record Workloads(Setup setup, Client client) {
    /** One hash tag in each quarter of the slots reaches every master. The key without a tag varies the shard. */
    static final List<String> TAGS = List.of("{a}", "{b}", "{c}", "{d}", "");
    /** Taken jobs stay in a second list, so the sum of the lengths counts every job. */
    private static final String ENQUEUE = "return redis.call('LPUSH', KEYS[1], ARGV[1]) + redis.call('LLEN', KEYS[2])";
    private static final String LOCK = "return redis.call('SET', KEYS[1], ARGV[1], 'NX', 'EX', 600) and 1 or 0";

    void start() throws Exception {
        counters();
        cache();
        locks();
        subscriber();
        queue();
    }

    private void counters() {
        var counters = TAGS.stream().map(tag -> new Counter(setup, "counter")).toList();
        setup.repeat("counter", () -> {
            for (int i = 0; i < TAGS.size(); i++) {
                String key = setup.key("counter" + TAGS.get(i));
                counters.get(i).check(() -> client.incr(key));
            }
        });
    }

    private void cache() {
        setup.repeat("cache", () -> readOwnWrite("cache"));
        if (setup.mode().equals("readonly")) {
            setup.check("fresh-reads", () -> {
                for (int i = 0; i < 50; i++) {
                    readOwnWrite("fresh-reads");
                }
            });
        }
    }

    private void readOwnWrite(String workload) throws Exception {
        long written = client.incr(setup.key(workload));
        String read = client.get(setup.key(workload));
        if (read == null || Long.parseLong(read) < written) {
            setup.report(workload, "stale", "read " + read + " after writing " + written);
        }
    }

    private void locks() {
        setup.repeat("lock", () -> {
            var lock = List.of(setup.key("lock:" + UUID.randomUUID()));
            if (client.eval(LOCK, lock, "first") == 0) {
                setup.report("lock", "doubled", "a new lock was already taken");
            }
            if (client.eval(LOCK, lock, "second") == 1) {
                setup.report("lock", "wrong", "two holders");
            }
        });
    }

    private void subscriber() throws Exception {
        var received = new AtomicReference<String>();
        client.subscribe(setup.key("news"), received::set);
        setup.repeat("subscriber", () -> {
            String message = UUID.randomUUID().toString();
            client.publish(setup.key("news"), message);
            Setup.await("not delivered", Setup.TIMEOUT, () -> message.equals(received.get()));
        });
    }

    private void queue() {
        String queue = "{" + setup.key("jobs") + "}";
        String taken = queue + ":taken";
        var received = new AtomicReference<String>();
        var jobs = new Counter(setup, "queue");
        setup.repeat("queue", () -> {
            String job = UUID.randomUUID().toString();
            jobs.check(() -> client.eval(ENQUEUE, List.of(queue, taken), job));
            Setup.await("not delivered", Setup.TIMEOUT, () -> job.equals(received.get()));
        });
        setup.consume("queue", () -> {
            String job = client.take(queue, taken);
            if (job != null) {
                received.set(job);
            }
        });
    }
}
