import io.confluent.connect.avro.AvroConverter;
import io.debezium.embedded.Connect;
import io.debezium.engine.DebeziumEngine;
import java.io.FileReader;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.connect.json.JsonConverter;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.storage.Converter;

/** Runs Debezium, and prints each record as Kafka Connect's converters write it: converter, key and value. */
public class Capture {
    static List<Converter> pair(Converter key, Converter value, Map<String, ?> options) {
        key.configure(options, true);
        value.configure(options, false);
        return List.of(key, value);
    }

    static String text(byte[] bytes) {
        return bytes == null ? "-" : Base64.getEncoder().encodeToString(bytes);
    }

    public static void main(String[] arguments) throws Exception {
        Properties properties = new Properties();
        properties.load(new FileReader(arguments[0]));
        Map<String, List<Converter>> converters = Map.of(
            "plain", pair(new JsonConverter(), new JsonConverter(), Map.of("schemas.enable", false)),
            "schemas", pair(new JsonConverter(), new JsonConverter(), Map.of("schemas.enable", true)),
            "avro", pair(new AvroConverter(), new AvroConverter(), Map.of("schema.registry.url", arguments[1])));
        DebeziumEngine.create(Connect.class).using(properties).notifying(event -> {
            SourceRecord record = event.value();
            converters.forEach((name, pair) -> {
                byte[] key = pair.get(0).fromConnectData(name, record.keySchema(), record.key());
                byte[] value = pair.get(1).fromConnectData(name, record.valueSchema(), record.value());
                System.out.println("record " + name + " " + text(key) + " " + text(value));
            });
        }).build().run();
    }
}
