import java.util.concurrent.Callable;
import java.util.concurrent.TimeoutException;

/**
 * A counter has one writer, so each reply exceeds the last by 1, plus at most 1 for each error in between. A request whose future has
 * timed out is not cancelled, so it may also take effect after a later one.
 */
final class Counter {
    private final Setup setup;
    private final String workload;
    private long last;
    private long attempts;
    private long abandoned;

    Counter(Setup setup, String workload) {
        this.setup = setup;
        this.workload = workload;
    }

    void check(Callable<Long> increment) throws Exception {
        attempts++;
        long value;
        try {
            value = increment.call();
        } catch (TimeoutException timeout) {
            abandoned++;
            throw timeout;
        }
        if (value <= last) {
            setup.report(workload, "lost", value + " follows " + last);
        } else if (value > last + attempts) {
            setup.report(workload, "doubled", value + " follows " + last);
        }
        abandoned = Math.max(0, Math.min(abandoned, last + attempts - value));
        attempts = abandoned;
        last = value;
    }
}
