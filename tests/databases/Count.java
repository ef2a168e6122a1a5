import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.io.FileReader;
import java.util.Properties;

/** Runs Debezium, and prints the number of its records at every hundred thousand. */
public class Count {
    static long records = 0;

    public static void main(String[] arguments) throws Exception {
        Properties properties = new Properties();
        properties.load(new FileReader(arguments[0]));
        DebeziumEngine.create(Json.class).using(properties).notifying(event -> {
            if (++records % 100_000 == 0) {
                System.out.println("records " + records);
            }
        }).build().run();
    }
}
