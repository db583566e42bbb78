import java.nio.ByteBuffer;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import org.apache.hadoop.conf.Configuration;
import org.apache.iceberg.Table;
import org.apache.iceberg.data.IcebergGenerics;
import org.apache.iceberg.data.Record;
import org.apache.iceberg.deletes.PositionDelete;
import org.apache.iceberg.hadoop.HadoopTables;
import org.apache.iceberg.parquet.Parquet;

/** Prints the rows of the Iceberg table in the given directory as JSON Lines. Every scalar is a string. */
public final class ReadTable {
    public static void main(String[] arguments) throws Exception {
        var table = new HadoopTables(new Configuration()).load(arguments[0]);
        if (List.of(arguments).contains("delete-first-row")) {
            deleteFirstRow(table);
        }
        try (var rows = IcebergGenerics.read(table).build()) {
            rows.forEach(row -> System.out.println(json(row)));
        }
    }

    private static void deleteFirstRow(Table table) throws Exception {
        var data = table.newScan().planFiles().iterator().next().file();
        var output = table.io().newOutputFile(table.location() + "/data/deletes.parquet");
        var writer = Parquet.writeDeletes(output).withSpec(table.spec()).buildPositionWriter();
        try (writer) {
            writer.write(PositionDelete.create().set(data.location(), 0));
        }
        table.newRowDelta().addDeletes(writer.toDeleteFile()).commit();
    }

    private static String json(Object value) {
        if (value == null) {
            return "null";
        }
        if (value instanceof Record record) {
            return record.struct().fields().stream()
                    .map(field -> json(field.name()) + ":" + json(record.getField(field.name())))
                    .collect(Collectors.joining(",", "{", "}"));
        }
        if (value instanceof Map<?, ?> map) {
            return map.entrySet().stream()
                    .map(entry -> json(entry.getKey()) + ":" + json(entry.getValue()))
                    .collect(Collectors.joining(",", "{", "}"));
        }
        if (value instanceof List<?> list) {
            return list.stream().map(ReadTable::json).collect(Collectors.joining(",", "[", "]"));
        }
        if (value instanceof ByteBuffer buffer) {
            byte[] bytes = new byte[buffer.remaining()];
            buffer.duplicate().get(bytes);
            return json(HexFormat.of().formatHex(bytes));
        }
        return value.toString().chars()
                .mapToObj(character -> String.format("\\u%04x", character))
                .collect(Collectors.joining("", "\"", "\""));
    }
}
