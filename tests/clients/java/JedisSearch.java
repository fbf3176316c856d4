import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.RedisProtocol;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.args.SortingOrder;
import redis.clients.jedis.search.FTCreateParams;
import redis.clients.jedis.search.FTSearchParams;
import redis.clients.jedis.search.IndexDataType;
import redis.clients.jedis.search.SearchResult;
import redis.clients.jedis.search.aggr.AggregationBuilder;
import redis.clients.jedis.search.aggr.Reducers;
import redis.clients.jedis.search.schemafields.NumericField;
import redis.clients.jedis.search.schemafields.TagField;
import redis.clients.jedis.search.schemafields.TextField;
import redis.clients.jedis.search.schemafields.VectorField;
import redis.clients.jedis.util.SafeEncoder;

/** Checks Jedis's search commands. The arguments are a proxy's address, and `plain` or `cluster`. See ../README.md. */
record JedisSearch(UnifiedJedis jedis, String index) {
    private static final int DOCUMENTS = 10;
    private static boolean hasFailed;

    public static void main(String[] arguments) {
        var address = HostAndPort.from(arguments[0]);
        String mode = arguments[1];
        for (var protocol : List.of(RedisProtocol.RESP2, RedisProtocol.RESP3)) {
            try (var jedis = connect(address, mode, protocol)) {
                new JedisSearch(jedis, "jedis/" + mode + "/" + protocol).run();
            }
        }
        System.exit(hasFailed ? 1 : 0);
    }

    private static UnifiedJedis connect(HostAndPort address, String mode, RedisProtocol protocol) {
        var config = DefaultJedisClientConfig.builder()
            .user(Setup.USER)
            .password(Setup.PASSWORD)
            .socketTimeoutMillis(5000)
            .protocol(protocol)
            .build();
        return mode.equals("cluster")
            ? RedisClusterClient.builder().nodes(Set.of(address)).maxAttempts(1).clientConfig(config).build()
            : RedisClient.builder().hostAndPort(address).clientConfig(config).build();
    }

    private void run() {
        step("create", this::create);
        step("write", this::write);
        step("tag", () -> search("@color:{blue}", "price", new FTSearchParams().limit(1, 2), "5 [3=3, 5=5]"));
        step("number", () -> search("@price:[(3 4]", "title", new FTSearchParams(), "1 [4=wool socks]"));
        step("text", this::text);
        step("knn", this::knn);
        step("aggregate", this::aggregate);
        step("cursor", this::cursor);
        step("info", this::info);
        step("drop", this::drop);
    }

    private void step(String name, Runnable action) {
        try {
            action.run();
            System.out.printf("%s\t%s\tdone%n", index, name);
        } catch (RuntimeException error) {
            hasFailed = true;
            System.out.printf("%s\t%s\tfailed\t%s%n", index, name, error);
        }
    }

    private static void expect(Object wanted, Object got) {
        if (!wanted.toString().equals(String.valueOf(got))) {
            throw new IllegalStateException("got " + got + " instead of " + wanted);
        }
    }

    /** Encodes the point (x, 0). */
    private static byte[] vector(float x) {
        return ByteBuffer.allocate(2 * Float.BYTES).order(ByteOrder.LITTLE_ENDIAN).putFloat(x).array();
    }

    private String prefix() {
        return index + ":";
    }

    private void create() {
        Map<String, Object> attributes = Map.of("TYPE", "FLOAT32", "DIM", 2, "DISTANCE_METRIC", "L2");
        var fields = List.of(
            TagField.of("color"),
            NumericField.of("price").sortable(),
            TextField.of("title"),
            new VectorField("v", VectorField.VectorAlgorithm.HNSW, attributes));
        expect("OK", jedis.ftCreate(index, new FTCreateParams().on(IndexDataType.HASH).prefix(prefix()), fields));
    }

    private void write() {
        String[] colors = {"red", "blue"};
        String[] titles = {"running shoes", "wool socks", "rain coat"};
        for (int i = 0; i < DOCUMENTS; i++) {
            String key = prefix() + i;
            jedis.hset(key, Map.of("color", colors[i % 2], "price", String.valueOf(i), "title", titles[i % 3]));
            jedis.hset(SafeEncoder.encode(key), SafeEncoder.encode("v"), vector(i));
        }
    }

    /** Compares the total, and each hit's number and its value of the field that sorts the hits. */
    private SearchResult search(String query, String field, FTSearchParams params, String wanted) {
        var result = jedis.ftSearch(index, query, params.sortBy(field, SortingOrder.ASC));
        var hits = result.getDocuments().stream()
            .map(hit -> hit.getId().replace(prefix(), "") + "=" + hit.getString(field))
            .toList();
        expect(wanted, result.getTotalResults() + " " + hits);
        return result;
    }

    private void text() {
        var result = search("@title:(run shoe)", "price", new FTSearchParams().withScores(), "4 [0=0, 3=3, 6=6, 9=9]");
        expect(true, result.getDocuments().stream().allMatch(hit -> hit.getScore() > 0));
    }

    private void knn() {
        var params = new FTSearchParams().addParam("q", vector(4.5f)).returnFields("distance").dialect(2);
        search("(@color:{red})=>[KNN 3 @v $q AS distance]", "distance", params, "3 [4=0.25, 6=2.25, 2=6.25]");
    }

    private void aggregate() {
        var request = new AggregationBuilder("*").groupBy("@color", Reducers.sum("@price").as("sum")).sortByAsc("@sum");
        var rows = jedis.ftAggregate(index, request).getRows().stream();
        expect("[red=20, blue=25]", rows.map(row -> row.getString("color") + "=" + row.getLong("sum")).toList());
    }

    private void cursor() {
        var pages = new ArrayList<List<Long>>();
        try (var cursor = jedis.ftAggregateIterator(index, new AggregationBuilder("*").sortByAsc("@price").cursor(4))) {
            while (cursor.hasNext() && pages.size() < DOCUMENTS) {
                pages.add(cursor.next().getRows().stream().map(row -> row.getLong("price")).toList());
            }
        }
        expect("[[0, 1, 2, 3], [4, 5, 6, 7], [8, 9]]", pages);
    }

    private void info() {
        var info = jedis.ftInfo(index);
        expect(index, info.get("index_name"));
        expect(DOCUMENTS, info.get("num_docs"));
        expect(4, ((List<?>) info.get("attributes")).size());
    }

    private void drop() {
        expect(true, jedis.ftList().contains(index));
        expect("OK", jedis.ftDropIndexDD(index));
        expect(false, jedis.ftList().contains(index));
        expect(false, jedis.exists(prefix() + 0));
    }
}
