import java.util.concurrent.Callable;

/** A counter has one writer, so each reply exceeds the last by 1, plus at most 1 for each error in between. */
final class Counter {
    private final Setup setup;
    private final String workload;
    private long last;
    private long attempts;

    Counter(Setup setup, String workload) {
        this.setup = setup;
        this.workload = workload;
    }

    void check(Callable<Long> increment) throws Exception {
        attempts++;
        long value = increment.call();
        if (value <= last) {
            setup.report(workload, "lost", value + " follows " + last);
        } else if (value > last + attempts) {
            setup.report(workload, "doubled", value + " follows " + last);
        }
        last = value;
        attempts = 0;
    }
}
