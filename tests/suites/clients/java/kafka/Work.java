import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * A typical Kafka workload: creates and deletes topics, and produces and consumes messages. Arguments: the broker and a topic
 * name.
 */
public final class Work {
    private static final int MESSAGES = 200;
    private static final long PATIENCE_S = 90;

    private Work() {}

    /** Exits with status 0 if all messages arrive. */
    public static void main(String[] args) throws Exception {
        String topic = args[1];
        Properties settings = new Properties();
        settings.putAll(Map.of("bootstrap.servers", args[0], "group.id", topic, "auto.offset.reset", "earliest"));
        try (Admin admin = Admin.create(settings)) {
            // The controller writes topics, their partitions and their leaders to ZooKeeper.
            Collection<NewTopic> wanted = List.of(new NewTopic(topic, 3, (short) 1), new NewTopic(topic + "-short", 1, (short) 1));
            admin.createTopics(wanted).all().get(PATIENCE_S, TimeUnit.SECONDS);
            admin.deleteTopics(List.of(topic + "-short")).all().get(PATIENCE_S, TimeUnit.SECONDS);
        }
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (int number = 0; number < MESSAGES; number++) {
                producer.send(new ProducerRecord<>(topic, String.valueOf(number), String.valueOf(number)));
            }
        }
        Set<String> read = new TreeSet<>();
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            long until = System.nanoTime() + Duration.ofSeconds(PATIENCE_S).toNanos();
            while (read.size() < MESSAGES && System.nanoTime() < until) {
                for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(200))) {
                    read.add(record.value());
                }
            }
        }
        System.out.println(read.size() + " messages of " + MESSAGES);
        System.exit(read.size() == MESSAGES ? 0 : 1);
    }
}
