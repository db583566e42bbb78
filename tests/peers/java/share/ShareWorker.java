import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** The Java form of tests/support/share_worker.py, which describes the arguments and the output. */
public final class ShareWorker {
    public static void main(String[] arguments) throws InterruptedException {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", arguments[0],
            "group.id", arguments[1],
            "share.acknowledgement.mode", "explicit",
            "share.acquire.mode", "record_limit",
            "max.poll.records", 3);
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(arguments[2]));
            while (true) {
                var records = consumer.poll(Duration.ofMillis(200));
                for (var record : records) {
                    System.out.println("got " + record.offset() + " " + record.deliveryCount().orElseThrow());
                }
                Thread.sleep(50);
                for (var record : records) {
                    System.out.println("done " + record.offset() + " 0");
                    consumer.acknowledge(record, AcknowledgeType.ACCEPT);
                }
                var errors = consumer.commitSync(Duration.ofSeconds(5)).values();
                if (!errors.isEmpty() && errors.stream().allMatch(error -> error.isEmpty())) {
                    records.forEach(record -> System.out.println("confirmed " + record.offset() + " 0"));
                }
            }
        }
    }
}
