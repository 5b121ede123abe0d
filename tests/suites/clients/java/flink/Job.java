import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.connector.source.util.ratelimit.RateLimiterStrategy;
import org.apache.flink.configuration.GlobalConfiguration;
import org.apache.flink.connector.datagen.source.DataGeneratorSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;

/** Submits an endless Flink job that keeps running sums. Argument: the directory with Flink's configuration. */
public final class Job {
    private static final int RECORDS_PER_SECOND = 5;

    private Job() {}

    /** Exits with status 0 once the JobManager, which the client finds through ZooKeeper, has accepted the job. */
    public static void main(String[] args) throws Exception {
        var environment = new StreamExecutionEnvironment(GlobalConfiguration.loadConfiguration(args[0]));
        var rate = RateLimiterStrategy.perSecond(RECORDS_PER_SECOND);
        var numbers = new DataGeneratorSource<Long>(number -> number, Long.MAX_VALUE, rate, Types.LONG);
        environment
                .fromSource(numbers, WatermarkStrategy.noWatermarks(), "numbers")
                .keyBy(number -> number % 10, Types.LONG)
                .reduce(Long::sum)
                .sinkTo(new DiscardingSink<>());
        environment.executeAsync("sums");
        System.exit(0);
    }
}
