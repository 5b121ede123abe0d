// Checks of jetcd against a new cluster of three nodes. The last check kills a node.
//
// Usage: java Checks.java URL,URL,URL PID,PID,PID, both in the order of the node IDs.

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.auth.Permission;
import io.etcd.jetcd.common.exception.CompactedException;
import io.etcd.jetcd.election.LeaderResponse;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.LeaseOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.CloseableClient;
import io.etcd.jetcd.support.Observers;
import io.etcd.jetcd.watch.WatchEvent;
import java.io.ByteArrayOutputStream;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;

public class Checks {
    static final int TIMEOUT_S = 30;
    // The time for which a waiter must stay blocked.
    static final int BLOCKED_MS = 500;

    static String[] urls;
    static String[] pids;
    static Client client;
    static KV kv;

    interface Check {
        void run() throws Exception;
    }

    public static void main(String[] args) {
        urls = args[0].split(",");
        pids = args[1].split(",");
        client = Client.builder().endpoints(urls).build();
        kv = client.getKVClient();
        check("keys", Checks::keys);
        check("transactions", Checks::transactions);
        check("watches", Checks::watches);
        check("compaction", Checks::compaction);
        check("leases", Checks::leases);
        check("locks", Checks::locks);
        check("elections", Checks::elections);
        check("maintenance", Checks::maintenance);
        check("alarms", Checks::alarms);
        check("authentication", Checks::authentication);
        check("failover", Checks::failover);
        // The client's threads would keep the JVM running.
        System.exit(0);
    }

    static void check(String name, Check check) {
        try {
            check.run();
            System.out.println("ok      jetcd: " + name);
        } catch (Exception | AssertionError error) {
            System.out.println("FAILED  jetcd: " + name);
            error.printStackTrace();
            System.exit(1);
        }
    }

    static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    static String value(KeyValue kv) {
        return kv.getValue().toString(UTF_8);
    }

    static <T> T await(Future<T> call) throws Exception {
        return call.get(TIMEOUT_S, SECONDS);
    }

    static <T> T next(BlockingQueue<T> queue) throws Exception {
        return Objects.requireNonNull(queue.poll(TIMEOUT_S, SECONDS), "nothing arrived in time");
    }

    static void equal(Object expected, Object found) {
        if (!expected.equals(found)) {
            throw new AssertionError("expected " + expected + ", found " + found);
        }
    }

    static void fails(Future<?> call, String expected) throws Exception {
        try {
            throw new AssertionError("expected `" + expected + "`, found " + await(call));
        } catch (ExecutionException error) {
            for (Throwable cause = error; cause != null; cause = cause.getCause()) {
                if (cause.toString().contains(expected)) {
                    return;
                }
            }
            throw error;
        }
    }

    // Writes a key and returns the revision.
    static long put(String key, String value) throws Exception {
        return await(kv.put(bytes(key), bytes(value))).getHeader().getRevision();
    }

    static long grant(int ttl) throws Exception {
        return await(client.getLeaseClient().grant(ttl)).getID();
    }

    static Cmp isAbsent(String key) {
        return new Cmp(bytes(key), Cmp.Op.EQUAL, CmpTarget.version(0));
    }

    // Each key has its own directory, so the keys span groups.
    static void keys() throws Exception {
        long revision = 0;
        for (int n = 0; n < 10; n++) {
            revision = put("/kv/" + n + "/k", "" + n);
        }
        var replaced = await(kv.put(bytes("/kv/9/k"), bytes("new"), PutOption.builder().withPrevKV().build()));
        equal("9", value(replaced.getPrevKv()));
        var last = GetOption.builder().isPrefix(true).withRevision(revision).withLimit(2)
            .withSortField(GetOption.SortTarget.KEY).withSortOrder(GetOption.SortOrder.DESCEND);
        var page = await(kv.get(bytes("/kv/"), last.build()));
        equal(List.of("9", "8"), page.getKvs().stream().map(Checks::value).toList());
        equal(List.of(10L, true), List.of(page.getCount(), page.isMore()));
        var deleted = await(kv.delete(bytes("/kv/"), DeleteOption.builder().isPrefix(true).withPrevKV(true).build()));
        equal(List.of(10L, 10), List.of(deleted.getDeleted(), deleted.getPrevKvs().size()));
    }

    static void transactions() throws Exception {
        Op[] puts = new Op[5];
        for (int n = 0; n < puts.length; n++) {
            puts[n] = Op.put(bytes("/txn/" + n + "/k"), bytes("v"), PutOption.DEFAULT);
        }
        Op read = Op.get(bytes("/txn/"), GetOption.builder().isPrefix(true).build());
        var first = await(kv.txn().If(isAbsent("/txn/0/k")).Then(puts).Else(read).commit());
        var second = await(kv.txn().If(isAbsent("/txn/0/k")).Then(puts).Else(read).commit());
        equal(List.of(true, false), List.of(first.isSucceeded(), second.isSucceeded()));
        var found = second.getGetResponses().get(0).getKvs();
        equal(puts.length, found.size());
        found.forEach(each -> equal(first.getHeader().getRevision(), each.getModRevision()));
    }

    static void watches() throws Exception {
        long start = put("/watch/a/k", "1");
        var events = new LinkedBlockingQueue<WatchEvent>();
        var option = WatchOption.builder().isPrefix(true).withPrevKV(true).withRevision(start).build();
        try (var watcher = client.getWatchClient().watch(bytes("/watch/"), option, it -> events.addAll(it.getEvents()))) {
            put("/watch/b/k", "2");
            await(kv.delete(bytes("/watch/a/k")));
            equal("1", value(next(events).getKeyValue()));
            equal("2", value(next(events).getKeyValue()));
            var deletion = next(events);
            equal(WatchEvent.EventType.DELETE, deletion.getEventType());
            equal("1", value(deletion.getPrevKV()));
        }
    }

    static void compaction() throws Exception {
        long old = put("/compact/k", "1");
        put("/compact/k", "2");
        long revision = put("/compact/k", "3");
        await(kv.compact(revision));
        fails(kv.get(bytes("/compact/k"), GetOption.builder().withRevision(old).build()), "has been compacted");
        var error = new CompletableFuture<Throwable>();
        var option = WatchOption.builder().withRevision(old).build();
        try (var watcher = client.getWatchClient().watch(bytes("/compact/k"), option, it -> { }, error::complete)) {
            equal(revision, ((CompactedException) await(error)).getCompactedRevision());
        }
    }

    static CloseableClient keepAlive(long lease, BlockingQueue<LeaseKeepAliveResponse> renewals) {
        return client.getLeaseClient().keepAlive(lease, Observers.observer(renewals::add));
    }

    static void leases() throws Exception {
        var leases = client.getLeaseClient();
        long lease = grant(3);
        await(kv.put(bytes("/lease/k"), bytes("v"), PutOption.builder().withLeaseId(lease).build()));
        equal(3L, await(leases.keepAliveOnce(lease)).getTTL());
        var renewals = new LinkedBlockingQueue<LeaseKeepAliveResponse>();
        try (var keeper = keepAlive(lease, renewals)) {
            // The client renews after a third of the TTL, so the keepalives outlast it.
            for (int n = 0; n < 5; n++) {
                equal(3L, next(renewals).getTTL());
            }
            var status = await(leases.timeToLive(lease, LeaseOption.builder().withAttachedKeys().build()));
            equal(List.of(bytes("/lease/k")), status.getKeys());
        }
        for (int n = 0; await(kv.get(bytes("/lease/k"))).getCount() > 0; n++) {
            equal(true, n < 10 * TIMEOUT_S);
            Thread.sleep(100);
        }
        fails(leases.revoke(lease), "lease not found");
    }

    static void locks() throws Exception {
        var locks = client.getLockClient();
        var held = await(locks.lock(bytes("lock"), grant(60)));
        long lease = grant(60);
        var waiter = locks.lock(bytes("lock"), lease);
        Thread.sleep(BLOCKED_MS);
        equal(false, waiter.isDone());
        await(locks.unlock(held.getKey()));
        equal(lease, await(kv.get(await(waiter).getKey())).getKvs().get(0).getLease());
        await(client.getLeaseClient().revoke(lease));
        await(locks.lock(bytes("lock"), grant(60)));
    }

    static void elections() throws Exception {
        var elections = client.getElectionClient();
        var name = bytes("election");
        fails(elections.leader(name), "NoLeaderException");
        var leader = await(elections.campaign(name, grant(60), bytes("a"))).getLeader();
        var observed = new LinkedBlockingQueue<String>();
        elections.observe(name, new Election.Listener() {
            public void onNext(LeaderResponse response) {
                observed.add(value(response.getKv()));
            }

            public void onError(Throwable error) {
                observed.add(error.toString());
            }

            public void onCompleted() {
                observed.add("the stream ended");
            }
        });
        equal("a", next(observed));
        var rival = elections.campaign(name, grant(60), bytes("c"));
        Thread.sleep(BLOCKED_MS);
        equal(false, rival.isDone());
        await(elections.proclaim(leader, bytes("b")));
        equal("b", next(observed));
        await(elections.resign(leader));
        await(rival);
        equal("c", next(observed));
        fails(elections.proclaim(leader, bytes("d")), "NotLeaderException");
    }

    static void maintenance() throws Exception {
        var maintenance = client.getMaintenanceClient();
        var members = await(client.getClusterClient().listMember()).getMembers();
        equal(3, members.size());
        long revision = put("/hash/k", "v");
        int hash = await(maintenance.hashKV(urls[0], revision)).getHash();
        for (var member : members) {
            String url = member.getClientURIs().get(0).toString();
            var status = await(maintenance.statusMember(url));
            equal(member.getId(), status.getHeader().getMemberId());
            equal(true, status.getDbSize() > 0 && status.getLeader() > 0);
            await(maintenance.defragmentMember(url));
            equal(hash, await(maintenance.hashKV(url, revision)).getHash());
        }
        var snapshot = new ByteArrayOutputStream();
        long size = await(maintenance.snapshot(snapshot));
        equal(size, (long) snapshot.size());
        equal(true, snapshot.toString(ISO_8859_1).contains("/hash/k"));
    }

    static void alarms() throws Exception {
        // jetcd cannot raise an alarm, so the JSON gateway does.
        var body = HttpRequest.BodyPublishers.ofString("{\"action\": \"ACTIVATE\", \"memberID\": 1, \"alarm\": \"NOSPACE\"}");
        var raise = HttpRequest.newBuilder(URI.create(urls[1] + "/v3/maintenance/alarm")).POST(body).build();
        equal(200, await(HttpClient.newHttpClient().sendAsync(raise, HttpResponse.BodyHandlers.ofString())).statusCode());
        fails(kv.put(bytes("/alarm/k"), bytes("v")), "database space exceeded");
        var alarms = await(client.getMaintenanceClient().listAlarms()).getAlarms();
        equal(1, alarms.size());
        await(client.getMaintenanceClient().alarmDisarm(alarms.get(0)));
        put("/alarm/k", "v");
    }

    static Client connect(String user, String password) {
        return Client.builder().endpoints(urls).user(bytes(user)).password(bytes(password)).build();
    }

    static void authentication() throws Exception {
        var auth = client.getAuthClient();
        for (var name : List.of(bytes("root"), bytes("app"))) {
            await(auth.roleAdd(name));
            await(auth.userAdd(name, bytes("secret")));
            await(auth.userGrantRole(name, name));
        }
        await(auth.roleGrantPermission(bytes("app"), bytes("/app/"), bytes("/app0"), Permission.Type.READWRITE));
        await(auth.authEnable());
        var key = bytes("/app/k");
        fails(kv.get(key), "user name is empty");
        try (var wrong = connect("app", "wrong"); var app = connect("app", "secret"); var root = connect("root", "secret")) {
            fails(wrong.getKVClient().get(key), "authentication failed");
            await(app.getKVClient().put(key, bytes("v")));
            fails(app.getKVClient().put(bytes("/other"), bytes("v")), "permission denied");
            // Another password invalidates the token, and the client requests a new one once its own is valid again.
            await(root.getAuthClient().userChangePassword(bytes("app"), bytes("other")));
            await(root.getAuthClient().userChangePassword(bytes("app"), bytes("secret")));
            equal(1L, await(app.getKVClient().get(key)).getCount());
            equal(List.of("app"), await(root.getAuthClient().userGet(bytes("app"))).getRoles());
            await(root.getAuthClient().authDisable());
        }
        equal(1L, await(kv.get(key)).getCount());
    }

    // Repeats a call until it succeeds. The client does not retry a write whose outcome is unknown.
    static <T> T retry(Callable<Future<T>> call) throws Exception {
        for (int attempt = 1; ; attempt++) {
            try {
                return await(call.call());
            } catch (ExecutionException error) {
                if (attempt == 10 * TIMEOUT_S) {
                    throw error;
                }
                Thread.sleep(100);
            }
        }
    }

    // Kills the node that serves a watch. Writes continue, and the client resumes the watch and the keepalives by itself.
    static void failover() throws Exception {
        int ttl = 10;
        long lease = grant(ttl);
        await(kv.put(bytes("/held/k"), bytes("v"), PutOption.builder().withLeaseId(lease).build()));
        var member = new CompletableFuture<Long>();
        var seen = new LinkedBlockingQueue<String>();
        var option = WatchOption.builder().isPrefix(true).withCreateNotify(true).build();
        var renewals = new LinkedBlockingQueue<LeaseKeepAliveResponse>();
        try (var keeper = keepAlive(lease, renewals);
             var watcher = client.getWatchClient().watch(bytes("/failover/"), option, response -> {
                 member.complete(response.getHeader().getMemberId());
                 response.getEvents().forEach(event -> seen.add(event.getKeyValue().getKey().toString(UTF_8)));
             })) {
            next(renewals);
            long pid = Long.parseLong(pids[await(member).intValue() - 1]);
            equal(true, ProcessHandle.of(pid).orElseThrow().destroyForcibly());
            var written = new ArrayList<String>();
            for (long end = System.nanoTime() + SECONDS.toNanos(ttl + 5); System.nanoTime() < end; Thread.sleep(100)) {
                String key = "/failover/" + written.size() + "/k";
                // The comparison makes a retry harmless.
                retry(() -> kv.txn().If(isAbsent(key)).Then(Op.put(bytes(key), bytes("v"), PutOption.DEFAULT)).commit());
                written.add(key);
            }
            equal(1L, retry(() -> kv.get(bytes("/held/k"))).getCount());
            for (String key : written) {
                equal(key, next(seen));
            }
        }
    }
}
