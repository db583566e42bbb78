import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** The Java form of tests/support/job_worker.py, which describes the arguments and the output. */
public final class JobWorker {
    public static void main(String[] arguments) throws InterruptedException {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", arguments[0],
            "group.id", arguments[1],
            "share.acknowledgement.mode", "explicit",
            "max.poll.records", 10);
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(arguments[2]));
            while (true) {
                for (var job : consumer.poll(Duration.ofMillis(200))) {
                    String[] words = job.value().split(" ");
                    consumer.acknowledge(job, run(words[0], words[1], Path.of(arguments[3])));
                }
                consumer.commitSync(Duration.ofSeconds(5));
            }
        }
    }

    private static AcknowledgeType run(String kind, String number, Path fixed) throws InterruptedException {
        if (kind.equals("slow")) {
            Thread.sleep(100);
        } else if (!kind.equals("quick") && !Files.exists(fixed)) {
            if (kind.equals("fatal")) {
                Runtime.getRuntime().halt(1);
            }
            return kind.equals("invalid") ? AcknowledgeType.REJECT : AcknowledgeType.RELEASE;
        }
        System.out.println("done " + number);
        return AcknowledgeType.ACCEPT;
    }
}
