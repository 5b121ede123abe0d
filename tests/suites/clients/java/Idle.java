import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.CreateMode;

/** A Curator client that owns an ephemeral znode and stays idle until its standard input ends. */
public final class Idle {
    private Idle() {}

    /** Arguments: the server, and the session timeout in milliseconds. */
    public static void main(String[] args) throws Exception {
        List<ConnectionState> states = new CopyOnWriteArrayList<>();
        List<Throwable> errors = new CopyOnWriteArrayList<>();
        int timeout = Integer.parseInt(args[1]);
        CuratorFramework client = CuratorFrameworkFactory.newClient(args[0], timeout, timeout, new RetryForever(100));
        // Flink exits on any such error. EnsembleTracker causes one if /zookeeper/config has null data.
        client.getUnhandledErrorListenable().addListener((message, error) -> errors.add(error));
        client.start();
        client.blockUntilConnected();
        client.create().withMode(CreateMode.EPHEMERAL).forPath("/java");
        client.getConnectionStateListenable().addListener((ignored, state) -> {
            if (state != ConnectionState.CONNECTED) {
                states.add(state);
            }
        });
        System.out.println("ready");
        System.in.readAllBytes();
        boolean exists = client.checkExists().forPath("/java") != null;
        System.out.println("state changes: " + states + ", errors: " + errors + ", znode exists: " + exists);
        System.exit(states.isEmpty() && errors.isEmpty() && exists ? 0 : 1);
    }
}
