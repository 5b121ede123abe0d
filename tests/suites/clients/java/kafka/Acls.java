import java.util.List;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.ZKUtil;
import org.apache.zookeeper.ZooDefs;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.client.ZKClientConfig;
import org.apache.zookeeper.data.ACL;
import org.apache.zookeeper.data.Id;

/** Checks the ACLs that Kafka sets with zookeeper.set.acl. Arguments: the connection string and the user of the JAAS file. */
public final class Acls {
    private static final int SESSION_MS = 30_000;
    private static final List<String> SECURED = List.of("/admin", "/brokers", "/cluster", "/config", "/controller");

    private Acls() {}

    /** Exits with status 0 if only the user may change Kafka's znodes. */
    public static void main(String[] args) throws Exception {
        ACL owner = new ACL(ZooDefs.Perms.ALL, new Id("sasl", args[1]));
        try (ZooKeeper client = new ZooKeeper(args[0], SESSION_MS, event -> {})) {
            for (String root : SECURED) {
                for (String path : ZKUtil.listSubTreeBFS(client, root)) {
                    List<ACL> acl = client.getACL(path, null);
                    var writers = acl.stream().filter(entry -> entry.getPerms() != ZooDefs.Perms.READ);
                    if (!writers.toList().equals(List.of(owner))) {
                        throw new AssertionError(path + " has the ACL " + acl);
                    }
                }
            }
        }
        ZKClientConfig withoutSasl = new ZKClientConfig();
        withoutSasl.setProperty(ZKClientConfig.ENABLE_CLIENT_SASL_KEY, "false");
        try (ZooKeeper anonymous = new ZooKeeper(args[0], SESSION_MS, event -> {}, withoutSasl)) {
            anonymous.create("/config/anonymous", new byte[0], ZooDefs.Ids.OPEN_ACL_UNSAFE, CreateMode.EPHEMERAL);
            throw new AssertionError("an anonymous client created a znode under /config");
        } catch (KeeperException.NoAuthException expected) {
            System.exit(0);
        }
    }
}
