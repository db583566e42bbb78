import java.util.Scanner;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;

/** Runs each line of standard input as SQL, and prints "ROWS " with a JSON array, or "FAILED " with the error. */
public final class DeltaSql {
    public static void main(String[] arguments) {
        var spark = SparkSession.builder().getOrCreate();
        spark.sparkContext().setLogLevel("ERROR");
        var statements = new Scanner(System.in);
        while (statements.hasNextLine()) {
            try {
                var rows = spark.sql(statements.nextLine()).collectAsList();
                System.out.println("ROWS " + rows.stream().map(Row::json).toList());
            } catch (Exception error) {
                System.out.println("FAILED " + error);
            }
        }
        spark.stop();
    }
}
