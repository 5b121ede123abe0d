import java.io.ByteArrayInputStream;
import java.io.DataInputStream;
import java.io.IOException;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.security.PrivilegedExceptionAction;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import javax.security.auth.Subject;
import javax.security.auth.login.AppConfigurationEntry;
import javax.security.auth.login.AppConfigurationEntry.LoginModuleControlFlag;
import javax.security.auth.login.Configuration;
import javax.security.auth.login.LoginContext;
import javax.security.sasl.Sasl;
import javax.security.sasl.SaslClient;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.KeeperException.Code;
import org.apache.zookeeper.Watcher.Event.KeeperState;
import org.apache.zookeeper.ZooDefs.Ids;
import org.apache.zookeeper.ZooDefs.OpCode;
import org.apache.zookeeper.ZooDefs.Perms;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.client.ZKClientConfig;
import org.apache.zookeeper.data.ACL;
import org.apache.zookeeper.data.Id;

/** The scenarios of `tests/suites/clients/kerberos`. Each JAAS section has the name of its principal. */
public final class Kerberos {
    private static final String ANN = "ann@LOCAL.TEST";
    private static final String BOB = "bob@LOCAL.TEST";
    private static final String KAFKA = "kafka/broker@LOCAL.TEST";
    private static final String FOREIGN_ANN = "ann@OTHER.TEST";
    private static int port;

    private final BlockingQueue<KeeperState> states = new LinkedBlockingQueue<>();
    private final ZooKeeper client;

    /** Connects as a principal, or without SASL if it is null. */
    private Kerberos(String principal, String service) throws Exception {
        ZKClientConfig config = new ZKClientConfig();
        config.setProperty("zookeeper.sasl.client", String.valueOf(principal != null));
        if (principal != null) {
            config.setProperty("zookeeper.sasl.clientconfig", principal);
            config.setProperty("zookeeper.server.principal", service + "/localhost");
        }
        client = new ZooKeeper("127.0.0.1:" + port, 40_000, event -> states.add(event.getState()), config);
        expect(KeeperState.SyncConnected);
    }

    /** Arguments: the scenario, the server's port, and the clients' keytab. */
    public static void main(String[] args) throws Exception {
        port = Integer.parseInt(args[1]);
        Configuration.setConfiguration(new Configuration() {
            @Override
            public AppConfigurationEntry[] getAppConfigurationEntry(String principal) {
                var options = Map.of("useKeyTab", "true", "keyTab", args[2], "principal", principal, "doNotPrompt", "true");
                String module = "com.sun.security.auth.module.Krb5LoginModule";
                return new AppConfigurationEntry[] {new AppConfigurationEntry(module, LoginModuleControlFlag.REQUIRED, options)};
            }
        });
        switch (args[0]) {
            case "principals" -> principals();
            case "required" -> required();
            case "users" -> users();
            default -> throw new IllegalArgumentException(args[0]);
        }
        System.exit(0);
    }

    /** By default, the identity is the full principal. */
    private static void principals() throws Exception {
        Kerberos ann = login(ANN, "zookeeper", ANN);
        ann.create("/ann", Ids.CREATOR_ALL_ACL);
        same(List.of(new ACL(Perms.ALL, new Id("sasl", ANN))), ann.client.getACL("/ann", null));
        same(Code.OK, ann.read("/ann"));
        same(Code.OK, login(ANN, "second", ANN).read("/ann"));
        for (String other : List.of(BOB, KAFKA, FOREIGN_ANN)) {
            same(Code.NOAUTH, login(other, "zookeeper", other).read("/ann"));
        }
        same(Code.NOAUTH, new Kerberos(null, null).read("/ann"));
        staleServiceKeyIsFinal();

        same(Code.OK, exchange(null, true));
        same(Code.OK, exchange(ANN, false));
        same(Code.AUTHFAILED, exchange(BOB, true));
    }

    /** The server requires SASL, and removes the host and the realm. */
    private static void required() throws Exception {
        Kerberos ann = login(ANN, "zookeeper", "ann");
        ann.create("/ann", Ids.CREATOR_ALL_ACL);
        ann.create("/open", Ids.OPEN_ACL_UNSAFE);
        same(Code.OK, login(KAFKA, "zookeeper", "kafka").read("/open"));
        same(Code.NOAUTH, login(FOREIGN_ANN, "zookeeper", FOREIGN_ANN).read("/ann"));
        same(Code.SESSIONCLOSEDREQUIRESASLAUTH, new Kerberos(null, null).read("/open"));
        staleServiceKeyIsFinal();
    }

    /** Cluster authentication is enabled. Only `ann` is a Caucus user, and her role covers only `/open`. */
    private static void users() throws Exception {
        Kerberos ann = login(ANN, "zookeeper", "ann");
        same(Code.OK, ann.read("/open"));
        same(Code.NOAUTH, ann.read("/ann"));
        same(Code.NOAUTH, login(BOB, "zookeeper", "bob").read("/open"));
        same(Code.NOAUTH, login(FOREIGN_ANN, "zookeeper", FOREIGN_ANN).read("/open"));
    }

    /** A client in the state AUTH_FAILED does not reconnect. */
    private static void staleServiceKeyIsFinal() throws Exception {
        Kerberos stale = new Kerberos(ANN, "stale");
        stale.expect(KeeperState.AuthFailed);
        same(ZooKeeper.States.AUTH_FAILED, stale.client.getState());
        same(Code.AUTHFAILED, stale.read("/"));
    }

    private static Kerberos login(String principal, String service, String identity) throws Exception {
        Kerberos login = new Kerberos(principal, service);
        login.expect(KeeperState.SaslAuthenticated);
        var identities = login.client.whoAmI().stream().filter(info -> info.getAuthScheme().equals("sasl"));
        same(List.of(identity), identities.map(info -> info.getUser()).toList());
        return login;
    }

    /** Authenticates as ANN on a plain socket, with options that ZooKeeper's client does not have. */
    private static Code exchange(String authorizationId, boolean isMutual) throws Exception {
        LoginContext context = new LoginContext(ANN);
        context.login();
        return Subject.doAs(context.getSubject(), (PrivilegedExceptionAction<Code>) () -> {
            var options = Map.of(Sasl.SERVER_AUTH, String.valueOf(isMutual));
            SaslClient sasl = Sasl.createSaslClient(new String[] {"GSSAPI"}, authorizationId, "zookeeper", "localhost", options, null);
            try (Socket socket = new Socket("127.0.0.1", port)) {
                socket.setSoTimeout(60_000);
                call(socket, ByteBuffer.allocate(45).putInt(0).putLong(0).putInt(10_000).putLong(0).putInt(16));
                byte[] token = new byte[0];
                for (int xid = 1; !sasl.isComplete(); xid++) {
                    token = sasl.evaluateChallenge(token);
                    ByteBuffer request = ByteBuffer.allocate(12 + token.length).putInt(xid).putInt(OpCode.sasl);
                    DataInputStream response = call(socket, request.putInt(token.length).put(token));
                    same(xid, response.readInt());
                    response.readLong();
                    Code code = Code.get(response.readInt());
                    if (code != Code.OK) {
                        return code;
                    }
                    int length = response.readInt();
                    same(sasl.isComplete(), length == -1);
                    token = response.readAllBytes();
                }
                return Code.OK;
            }
        });
    }

    private static DataInputStream call(Socket socket, ByteBuffer request) throws IOException {
        byte[] body = request.array();
        socket.getOutputStream().write(ByteBuffer.allocate(4 + body.length).putInt(body.length).put(body).array());
        DataInputStream input = new DataInputStream(socket.getInputStream());
        return new DataInputStream(new ByteArrayInputStream(input.readNBytes(input.readInt())));
    }

    private void expect(KeeperState state) throws InterruptedException {
        same(state, states.poll(60, TimeUnit.SECONDS));
    }

    private void create(String path, List<ACL> acl) throws Exception {
        client.create(path, new byte[0], acl, CreateMode.PERSISTENT);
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
