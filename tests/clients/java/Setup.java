import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.concurrent.Callable;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.LockSupport;

/** A library in one mode: plain, cluster, readonly or sentinel. It runs workloads, and reports their outcomes. */
record Setup(String library, String mode) {
    static final String USER = "shop";
    static final String PASSWORD = System.getenv("CLIENTS_PASSWORD");
    static final String MASTER_NAME = "mymaster";
    static final Duration TIMEOUT = Duration.ofSeconds(5);
    static final Duration REFRESH = Duration.ofSeconds(5);
    private static final Duration PAUSE = Duration.ofSeconds(2);

    interface Round {
        void run() throws Exception;
    }

    List<String> addresses() {
        return List.of(System.getenv("CLIENTS_" + mode.toUpperCase(Locale.ROOT)).split(","));
    }

    String key(String suffix) {
        return library + "/" + mode + ":" + suffix;
    }

    void report(String workload, String outcome, String detail) {
        System.out.println(String.join("\t", library + "/" + mode, workload, outcome, detail.replaceAll("\\s", " ")));
    }

    void once(String workload, Round round) {
        report(workload, "begin", "");
        if (succeeds(workload, "failed", round)) {
            report(workload, "done", "");
        }
    }

    /** Runs a one-time check with a delay and one retry, because Lettuce rejects commands while it connects. */
    void check(String workload, Round round) {
        report(workload, "begin", "");
        new Thread(() -> {
            pause();
            if (succeeds(workload, "error", round) || succeeds(workload, "failed", round)) {
                report(workload, "done", "");
            }
        }).start();
    }

    void repeat(String workload, Round round) {
        report(workload, "begin", "");
        new Thread(() -> {
            while (true) {
                if (succeeds(workload, "error", round)) {
                    report(workload, "ok", "");
                }
                pause();
            }
        }).start();
    }

    /** Makes a blocking call again whenever it returns, as an application's consumer does. */
    void consume(String workload, Round receive) {
        new Thread(() -> {
            while (true) {
                if (!succeeds(workload, "error", receive)) {
                    pause();
                }
            }
        }).start();
    }

    static void await(String failure, Duration limit, Callable<Boolean> condition) throws Exception {
        long start = System.nanoTime();
        while (!condition.call()) {
            if (System.nanoTime() - start > limit.toNanos()) {
                throw new TimeoutException(failure);
            }
            Thread.sleep(100);
        }
    }

    private static void pause() {
        long end = System.nanoTime() + PAUSE.toNanos();
        while (end - System.nanoTime() > 0) {
            LockSupport.parkNanos(end - System.nanoTime());
        }
    }

    private boolean succeeds(String workload, String failure, Round round) {
        try {
            round.run();
            return true;
        } catch (Exception error) {
            Throwable cause = error;
            while (cause.getCause() != null) {
                cause = cause.getCause();
            }
            report(workload, failure, cause.toString());
            return false;
        }
    }
}
