import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.AddWatchMode;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.ZooDefs;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.data.Stat;

/** Shares one session among several threads, and prints the observations that do not depend on their scheduling. */
public final class Threads {
    private static final int WRITES = 300;
    private static final int LOCK_HOLDERS = 40;
    private static final ExecutorService THREADS = Executors.newFixedThreadPool(8);

    private Threads() {}

    /** Runs against the servers in the first argument. */
    public static void main(String[] args) throws Exception {
        try (CuratorFramework client = CuratorFrameworkFactory.newClient(args[0], 40_000, 15_000, new RetryForever(100))) {
            client.start();
            client.create().creatingParentsIfNeeded().forPath("/threads/watched");
            ZooKeeper session = client.getZookeeperClient().getZooKeeper();
            BlockingQueue<String> events = new LinkedBlockingQueue<>();
            session.addWatch("/threads/watched", event -> events.add(event.getType() + " " + event.getPath()),
                    AddWatchMode.PERSISTENT_RECURSIVE);
            creates(session, events);
            updates(session, events);
            locks(client);
        }
        System.exit(0);
    }

    private static void creates(ZooKeeper session, BlockingQueue<String> events) throws Exception {
        Map<Long, String> byZxid = new ConcurrentSkipListMap<>();
        repeat(WRITES, () -> {
            Stat stat = new Stat();
            String path = session.create("/threads/watched/n-", new byte[0], ZooDefs.Ids.OPEN_ACL_UNSAFE,
                    CreateMode.PERSISTENT_SEQUENTIAL, stat);
            return byZxid.put(stat.getCzxid(), "NodeCreated " + path);
        });
        System.out.println("zxids of creates: " + byZxid.size());
        System.out.println("events follow the zxids: " + take(events).equals(List.copyOf(byZxid.values())));
    }

    private static void updates(ZooKeeper session, BlockingQueue<String> events) throws Exception {
        Map<Long, Integer> byZxid = new ConcurrentSkipListMap<>();
        repeat(WRITES, () -> {
            Stat stat = session.setData("/threads/watched", new byte[0], -1);
            return byZxid.put(stat.getMzxid(), stat.getVersion());
        });
        List<Integer> versions = IntStream.rangeClosed(1, WRITES).boxed().toList();
        System.out.println("versions follow the zxids: " + versions.equals(List.copyOf(byZxid.values())));
        System.out.println("events of updates: " + Collections.frequency(take(events), "NodeDataChanged /threads/watched"));
    }

    /** The czxid of a holder's znode is its fencing token. */
    private static void locks(CuratorFramework client) throws Exception {
        List<Long> tokens = Collections.synchronizedList(new ArrayList<>());
        repeat(LOCK_HOLDERS, () -> {
            InterProcessMutex lock = new InterProcessMutex(client, "/threads/lock");
            lock.acquire();
            tokens.add(client.checkExists().forPath(lock.getParticipantNodes().iterator().next()).getCzxid());
            lock.release();
            return null;
        });
        long rising = IntStream.range(1, tokens.size()).filter(at -> tokens.get(at - 1) < tokens.get(at)).count();
        System.out.println("handoffs with a higher token: " + rising);
    }

    private static void repeat(int times, Callable<Object> task) throws Exception {
        for (Future<Object> result : THREADS.invokeAll(Collections.nCopies(times, task))) {
            result.get();
        }
    }

    /** Returns one event per write, or fewer if the next one does not arrive within a minute. */
    private static List<String> take(BlockingQueue<String> events) throws InterruptedException {
        List<String> taken = new ArrayList<>();
        for (String event; taken.size() < WRITES && (event = events.poll(1, TimeUnit.MINUTES)) != null; ) {
            taken.add(event);
        }
        return taken;
    }
}
