import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.ResultKind;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.api.TableResult;

/** Runs one statement for each argument, and prints each change of their results after "row". */
public class FlinkScript {
    public static void main(String[] script) {
        Configuration settings = new Configuration();
        settings.setString("parallelism.default", "1");
        settings.setString("table.local-time-zone", "UTC");
        for (String service : new String[] {"jobmanager.bind-host", "taskmanager.bind-host", "rest.bind-address"}) {
            settings.setString(service, "127.0.0.1");
        }
        TableEnvironment flink = TableEnvironment.create(settings);
        for (String statement : script) {
            TableResult result = flink.executeSql(statement);
            if (result.getResultKind() == ResultKind.SUCCESS_WITH_CONTENT) {
                result.collect().forEachRemaining(change -> System.out.println("row " + change));
            }
        }
        System.exit(0);
    }
}
