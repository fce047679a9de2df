import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Objects;
import java.util.stream.Collectors;
import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.ApiResponse;
import org.openapitools.client.api.DefaultApi;
import org.openapitools.client.model.*;

/** Uses the client from openapi-generator's "java". The argument is the balancer's URL. */
public class Use {
    static final String KEY = "app/a b";
    static DefaultApi api;

    public static void main(String[] args) throws Exception {
        api = new DefaultApi(new ApiClient().setBasePath(args[0]));
        compareAndSwap();
        transaction();
        batch();
        listAndPoll();
        System.exit(0); // don't wait for idle connections to close
    }

    static ApiResponse<Value> get() throws ApiException {
        return api.getKeyWithHttpInfo(KEY, false, null, null, null, null, null, null, null, null, null);
    }

    static void compareAndSwap() throws Exception {
        Path file = Files.write(Path.of("value"), new byte[] {0, (byte) 0xff});
        api.putKey(KEY, null, null, null, null, file.toFile());
        ApiResponse<Value> old = get();
        System.out.println("get " + old.getData().getValueBase64());

        String etag = old.getHeaders().get("etag").get(0);
        KeyValue write = new KeyValue().key(KEY).value("{\"value\":\"inner\"}");
        api.writeKey(write, etag, null, null);
        try {
            api.writeKey(write, etag, null, null);
        } catch (ApiException e) {
            System.out.println("stale " + e.getCode() + " " + Problem.fromJson(e.getResponseBody()).getError());
        }
        System.out.println("get " + get().getData().getValue());
    }

    static void transaction() throws ApiException {
        Transaction txn = new Transaction()
            .addIfItem(new Check().key("app/bin").exists(false))
            .addThenItem(new Operation().deletePrefix("app/old/"))
            .addThenItem(new Operation().add("app/count").by(2L))
            .addThenItem(new Operation().put("app/bin").valueBase64("AP8="))
            .addThenItem(new Operation().putBase64("YXBwL/8=").value("odd"))
            .addThenItem(new Operation().delete("app/gone"))
            .addThenItem(new Operation().touch("app/lease").ttl("1h"));
        List<OperationResult> results = api.runTransaction(txn, null).getResults();
        System.out.println("txn deleted=" + results.get(0).getDeleted() + " sum=" + results.get(1).getValue());

        Keys keys = new Keys().addKeysItem("app/bin").addKeysItem("app/gone");
        print("many", api.getKeys(keys, false, null, null, null, null, null).getItems());
    }

    static void batch() throws ApiException {
        Batch batch = new Batch()
            .addWritesItem(new BatchWrite().idempotencyKey("1").put("app/batch/1").valueBase64("/w=="))
            .addWritesItem(new BatchWrite().idempotencyKey("2").delete("app/spare"))
            .addWritesItem(new BatchWrite().idempotencyKey("3").addThenItem(new Operation().add("app/count").by(3L)))
            .addWritesItem(new BatchWrite().idempotencyKey("4").addIfItem(new Check().key("app/bin").exists(false)));
        List<BatchResult> results = api.runBatch(batch, false).getResults();
        System.out.println("batch" + results.stream().map(r -> " " + r.getStatus()).collect(Collectors.joining()));

        String sum = results.get(2).getBody().getResults().get(0).getValue();
        BatchResultBody failure = results.get(3).getBody();
        System.out.println("bodies sum=" + sum + " " + failure.getError() + " " + failure.getFailed().get(0).getKey());
    }

    static Page list(Integer limit, String cursor, boolean reverse, String since, String wait) throws ApiException {
        return api.listKeys("app/", null, null, limit, cursor, reverse, false, false, since, wait, null, null, null, null, null, null, null);
    }

    static void listAndPoll() throws ApiException {
        String cursor = null;
        do {
            Page page = list(2, cursor, false, null, null);
            print("page", page.getItems());
            cursor = page.getCursor();
        } while (cursor != null);
        print("last", list(1, null, true, null, null).getItems());

        String since = list(null, null, false, "", null).getSince();
        api.deleteKey("app/bin", null, null, null);
        print("changes", list(null, null, false, since, "5s").getItems());
    }

    static void print(String label, List<Item> items) {
        StringBuilder line = new StringBuilder(label);
        for (Item item : items) {
            String key = Objects.toString(item.getKey(), item.getKeyBase64());
            String value = Objects.toString(item.getValue(), item.getValueBase64());
            line.append(Boolean.FALSE.equals(item.getFound()) ? " -" + key : " " + key + "=" + value);
        }
        System.out.println(line);
    }
}
