import java.util.List;
import java.util.function.Consumer;

/** What the common workloads need from a library. */
interface Client {
    int TAKE_SECONDS = 3;

    long incr(String key) throws Exception;

    String get(String key) throws Exception;

    long eval(String script, List<String> keys, String argument) throws Exception;

    void publish(String channel, String message) throws Exception;

    /** Subscribes for good, and does not block. */
    void subscribe(String channel, Consumer<String> receiver) throws Exception;

    /** Moves a job to the list `taken`. Returns null if none arrives in time. */
    String take(String queue, String taken) throws Exception;
}
