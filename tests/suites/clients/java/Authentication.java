import java.util.List;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.KeeperException.Code;
import org.apache.zookeeper.Watcher.Event.KeeperState;
import org.apache.zookeeper.ZooDefs.Ids;
import org.apache.zookeeper.ZooDefs.Perms;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.client.ZKClientConfig;
import org.apache.zookeeper.data.ACL;
import org.apache.zookeeper.data.Id;

/** Authenticates with SASL and with client certificates. The JAAS file has one section for each login. */
public final class Authentication {
    private final BlockingQueue<KeeperState> states = new LinkedBlockingQueue<>();
    private final ZooKeeper client;

    /** Connects with a JAAS section, or without SASL if it is null. */
    private Authentication(String server, String section, ZKClientConfig config) throws Exception {
        // In its default FIPS mode, the client skips DIGEST-MD5.
        config.setProperty("zookeeper.fips-mode", "false");
        config.setProperty("zookeeper.sasl.client", String.valueOf(section != null));
        if (section != null) {
            config.setProperty("zookeeper.sasl.clientconfig", section);
        }
        client = new ZooKeeper(server, 40_000, event -> states.add(event.getState()), config);
        expect(KeeperState.SyncConnected);
    }

    /** Arguments: the server, and for TLS the directory with the key stores. */
    public static void main(String[] args) throws Exception {
        if (args.length == 1) {
            requiredSasl(args[0]);
        } else {
            certificates(args[0], args[1]);
        }
        System.exit(0);
    }

    private static void requiredSasl(String server) throws Exception {
        Authentication ann = login(server, "Client", KeeperState.SaslAuthenticated);
        same(Set.of("ip:127.0.0.1", "sasl:ann"), ann.identities());
        same(List.of(new ACL(Perms.ALL, new Id("sasl", "ann"))), ann.createPrivate("/ann"));
        same(Code.OK, ann.read("/ann"));
        same(Code.NOAUTH, login(server, "Other", KeeperState.SaslAuthenticated).read("/ann"));

        Authentication admin = login(server, "Admin", KeeperState.SaslAuthenticated);
        same(Code.OK, admin.read("/ann"));
        same(List.of(new ACL(Perms.ALL, new Id("sasl", "admin"))), admin.createPrivate("/admin"));

        for (String section : List.of("WrongPassword", "UnknownUser", "ChangedPassword", "OldPassword")) {
            login(server, section, KeeperState.AuthFailed);
        }
        same(Code.SESSIONCLOSEDREQUIRESASLAUTH, new Authentication(server, null, new ZKClientConfig()).read("/"));
    }

    private static void certificates(String server, String directory) throws Exception {
        Authentication certified = new Authentication(server, null, tls(directory, "client"));
        certified.client.addAuthInfo("x509", new byte[0]);
        same(List.of(new ACL(Perms.ALL, new Id("x509", "CN=client"))), certified.createPrivate("/client"));
        same(Set.of("ip:127.0.0.1", "x509:CN=client"), certified.identities());
        same(Code.OK, certified.read("/client"));
        same(Code.NOAUTH, certified.read("/ann"));
        same(Code.OK, new Authentication(server, null, tls(directory, "node")).read("/ann"));

        Authentication ann = new Authentication(server, "Client", tls(directory, "client"));
        ann.expect(KeeperState.SaslAuthenticated);
        same(Code.OK, ann.read("/ann"));
    }

    private static Authentication login(String server, String section, KeeperState expected) throws Exception {
        Authentication login = new Authentication(server, section, new ZKClientConfig());
        login.expect(expected);
        return login;
    }

    private static ZKClientConfig tls(String directory, String name) {
        ZKClientConfig config = new ZKClientConfig();
        config.setProperty("zookeeper.client.secure", "true");
        config.setProperty("zookeeper.clientCnxnSocket", "org.apache.zookeeper.ClientCnxnSocketNetty");
        config.setProperty("zookeeper.ssl.keyStore.location", directory + "/" + name + ".pem");
        config.setProperty("zookeeper.ssl.trustStore.location", directory + "/ca.crt");
        config.setProperty("zookeeper.ssl.trustStore.type", "PEM");
        return config;
    }

    private void expect(KeeperState state) throws InterruptedException {
        same(state, states.poll(60, TimeUnit.SECONDS));
    }

    private Set<String> identities() throws InterruptedException {
        Set<String> identities = new TreeSet<>();
        client.whoAmI().forEach(info -> identities.add(info.getAuthScheme() + ":" + info.getUser()));
        return identities;
    }

    private List<ACL> createPrivate(String path) throws Exception {
        client.create(path, new byte[0], Ids.CREATOR_ALL_ACL, CreateMode.PERSISTENT);
        return client.getACL(path, null);
    }

    private Code read(String path) throws InterruptedException {
        try {
            client.getData(path, false, null);
            return Code.OK;
        } catch (KeeperException error) {
            return error.code();
        }
    }

    private static void same(Object expected, Object found) {
        if (!expected.equals(found)) {
            throw new AssertionError("expected " + expected + ", found " + found);
        }
    }
}
