package main

import (
	"bufio"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// commands are the checks of etcdctl.
var commands = []check{
	{"etcdctl get put del", ctlKeys},
	{"etcdctl txn compaction", ctlTransactions},
	{"etcdctl lease", ctlLeases},
	{"etcdctl watch", ctlWatches},
	{"etcdctl lock elect", ctlLocks},
	{"etcdctl endpoint", ctlEndpoints},
	{"etcdctl alarm defrag member", ctlMembers},
	{"etcdctl make-mirror", ctlMirror},
	{"etcdctl auth", ctlUser},
	{"etcdctl downgrade", ctlDowngrade},
}

func (t *T) command(args ...string) *exec.Cmd {
	all := []string{"--command-timeout=60s", "--dial-timeout=60s", "--endpoints", strings.Join(t.endpoints, ",")}
	return exec.CommandContext(t.ctx, t.etcdctl, append(all, args...)...)
}

// typed runs a command with this input, expects success, and returns its output.
func (t *T) typed(input string, args ...string) string {
	command := t.command(args...)
	command.Stdin = strings.NewReader(input)
	var errors strings.Builder
	command.Stderr = &errors
	written, err := command.Output()
	if err != nil {
		t.fail("etcdctl %s: %v: %s%s", strings.Join(args, " "), err, written, errors.String())
	}
	return string(written)
}

func (t *T) ctl(args ...string) string {
	return t.typed("", args...)
}

// refusedCtl expects a command to fail with this message.
func (t *T) refusedCtl(want string, args ...string) {
	said, err := t.command(args...).CombinedOutput()
	if err == nil || !strings.Contains(string(said), want) {
		t.fail("etcdctl %s: got %v: %s, want %q", strings.Join(args, " "), err, said, want)
	}
}

// running starts a long-running command. The second result stops it.
func (t *T) running(args ...string) (*bufio.Reader, func()) {
	command := t.command(args...)
	// Interactive commands exit when their input closes.
	_, err := command.StdinPipe()
	t.ok(err)
	written, err := command.StdoutPipe()
	t.ok(err)
	t.ok(command.Start())
	return bufio.NewReader(written), func() {
		command.Process.Kill()
		command.Wait()
	}
}

// writes waits for these lines of output.
func (t *T) writes(written *bufio.Reader, want string) {
	got := make([]byte, len(want))
	count, _ := io.ReadFull(written, got)
	equal(t, "written", string(got[:count]), want)
}

func ctlKeys(t *T) {
	// Use one node, which has its own writes. With --consistency s, other nodes may lag.
	t.endpoints = t.endpoints[:1]
	for n, name := range []string{"a", "b", "c"} {
		equal(t, "put", t.ctl("put", t.dir+name, fmt.Sprint(3-n)), "OK\n")
	}
	equal(t, "put from stdin", t.typed("4", "put", t.dir+"d"), "OK\n")
	equal(t, "put --prev-kv", t.ctl("put", "--prev-kv", t.dir+"d", "5"), "OK\n"+t.dir+"d\n4\n")
	lease := strings.Fields(t.ctl("lease", "grant", "600"))[1]
	equal(t, "put --lease", t.ctl("put", "--lease", lease, t.dir+"d", "6"), "OK\n")
	equal(t, "put --ignore-value", t.ctl("put", "--ignore-value", "--ignore-lease", t.dir+"d"), "OK\n")
	equal(t, "get", t.ctl("get", t.dir+"d"), t.dir+"d\n6\n")
	equal(t, "get --hex", strings.Contains(t.ctl("get", "--hex", t.dir+"d"), `\x36`), true)
	last := t.get("d").Kvs[0]
	before, now := fmt.Sprint(last.ModRevision-1), fmt.Sprint(last.ModRevision)
	created := fmt.Sprint(last.CreateRevision)
	for flags, want := range map[string]string{
		"--order DESCEND":            "6 1 2 3",
		"--consistency s":            "3 2 1 6",
		"--sort-by VALUE":            "1 2 3 6",
		"--sort-by CREATE --limit 2": "3 2",

		"--min-mod-rev " + now:        "6",
		"--max-mod-rev " + before:     "3 2 1",
		"--min-create-rev " + created: "6",
		"--max-create-rev " + created: "3 2 1 6",
		"--stream":                    "3 2 1 6",
		"--stream --limit 2":          "3 2",
		"--rev " + created:            "3 2 1 4",
	} {
		args := append([]string{"get", "--prefix", "--print-value-only", t.dir}, strings.Fields(flags)...)
		equal(t, flags, strings.Join(strings.Fields(t.ctl(args...)), " "), want)
	}
	equal(t, "get of a range", t.ctl("get", "--print-value-only", t.dir+"a", t.dir+"c"), "3\n2\n")
	equal(t, "get --from-key", t.ctl("get", "--from-key", "--limit", "1", t.dir+"c"), t.dir+"c\n1\n")
	equal(t, "get --keys-only", t.ctl("get", "--keys-only", t.dir+"a"), t.dir+"a\n\n")
	counted := t.ctl("get", "--prefix", "--count-only", "-w", "fields", t.dir)
	equal(t, "get --count-only", strings.Contains(counted, `"Count" : 4`), true)
	equal(t, "del --prev-kv", t.ctl("del", "--prev-kv", t.dir+"a"), "1\n"+t.dir+"a\n3\n")
	equal(t, "del --range", t.ctl("del", "--range", t.dir+"a", t.dir+"c"), "1\n")
	equal(t, "del --prefix", t.ctl("del", "--prefix", t.dir), "2\n")
}

func ctlTransactions(t *T) {
	t.put("a", "1")
	revision := t.put("a", "2")
	key := t.dir + "a"
	txn := fmt.Sprintf("value(%q) = \"2\"\nmod(%q) > \"0\"\n\nput %s 3\nget %s\n\ndel %s\n\n", key, key, key, key, key)
	equal(t, "txn", t.typed(txn, "txn"), "SUCCESS\n\nOK\n\n"+key+"\n3\n")
	equal(t, "txn -i", strings.Contains(t.typed(txn, "txn", "-i"), "FAILURE\n\n1\n"), true)
	equal(t, "compaction", t.ctl("compaction", "--physical", fmt.Sprint(revision)), fmt.Sprintf("compacted revision %d\n", revision))
	t.refusedCtl("required revision has been compacted", "compaction", fmt.Sprint(revision))
	t.refusedCtl("required revision has been compacted", "get", "--rev", fmt.Sprint(revision-1), key)
}

func ctlLeases(t *T) {
	lease := strings.Fields(t.ctl("lease", "grant", "600"))[1]
	t.ctl("put", "--lease", lease, t.dir+"a", "x")
	equal(t, "keep-alive", t.ctl("lease", "keep-alive", "--once", lease), "lease "+lease+" keepalived with TTL(600)\n")
	left := regexp.MustCompile(`^lease ` + lease + ` granted with TTL\(600s\), remaining\(\d+s\), attached keys\(\[` + t.dir + `a\]\)\n$`)
	told := t.ctl("lease", "timetolive", "--keys", lease)
	equal(t, "timetolive: "+told, left.MatchString(told), true)
	equal(t, "list", strings.Contains(t.ctl("lease", "list"), lease), true)
	equal(t, "revoke", t.ctl("lease", "revoke", lease), "lease "+lease+" revoked\n")
	equal(t, "then", t.ctl("lease", "timetolive", lease), "lease "+lease+" already expired\n")
	t.refusedCtl("requested lease not found", "lease", "revoke", lease)
}

func ctlWatches(t *T) {
	first := t.put("a", "1")
	watching, end := t.running("watch", "--prefix", "--prev-kv", "--progress-notify", "--rev", fmt.Sprint(first), t.dir)
	defer end()
	t.put("a", "2")
	_, err := t.Delete(t.ctx, t.dir+"a")
	t.ok(err)
	key := t.dir + "a\n"
	t.writes(watching, "PUT\n"+key+"1\nPUT\n"+key+"1\n"+key+"2\nDELETE\n"+key+"2\n"+key)
	second := t.put("b", "1")
	running, endRunning := t.running("watch", "--rev", fmt.Sprint(second), t.dir+"b", "--", "sh", "-c", "echo $ETCD_WATCH_EVENT_TYPE")
	defer endRunning()
	t.writes(running, "PUT\n"+t.dir+"b\n1\n\"PUT\"\n")
}

func ctlLocks(t *T) {
	equal(t, "lock with a command", t.ctl("lock", "--ttl", "60", t.dir+"lock", "echo", "mine"), "mine\n")
	holding, end := t.running("lock", t.dir+"lock")
	t.writes(holding, t.dir+"lock/")
	end()
	leading, endLeading := t.running("elect", t.dir+"seat", "one")
	defer endLeading()
	t.writes(leading, t.dir+"seat/")
	seeing, endSeeing := t.running("elect", "-l", t.dir+"seat")
	defer endSeeing()
	t.writes(seeing, t.dir+"seat/")
}

func ctlEndpoints(t *T) {
	count := len(t.endpoints)
	equal(t, "health", strings.Count(t.ctl("endpoint", "health", "-w", "json"), `"health":true`), count)
	equal(t, "health --cluster", strings.Count(t.ctl("endpoint", "health", "--cluster", "-w", "json"), `"health":true`), count)
	for _, format := range []string{"simple", "table", "json", "fields"} {
		for _, command := range []string{"status", "hashkv"} {
			told := t.ctl("endpoint", command, "--cluster", "-w", format)
			for _, endpoint := range t.endpoints {
				if !strings.Contains(told, strings.TrimPrefix(endpoint, "http://")) {
					t.fail("endpoint %s -w %s: nothing of %s: %s", command, format, endpoint, told)
				}
			}
		}
	}
	revision := t.put("a", "x")
	told := t.ctl("endpoint", "hashkv", "--rev", fmt.Sprint(revision), "-w", "json")
	equal(t, "hashkv --rev", strings.Count(told, fmt.Sprintf(`"hash_revision":%d`, revision)), count)
}

func ctlMembers(t *T) {
	equal(t, "alarm list", t.ctl("alarm", "list"), "")
	equal(t, "alarm disarm", t.ctl("alarm", "disarm"), "")
	equal(t, "defrag", strings.Count(t.ctl("defrag", "--cluster"), "Finished defragmenting"), len(t.endpoints))
	equal(t, "member list", strings.Count(t.ctl("member", "list"), ", started, "), len(t.endpoints))
	equal(t, "member list --consistency", strings.Count(t.ctl("member", "list", "--consistency", "s", "-w", "json"), `"clientURLs"`), len(t.endpoints))
	equal(t, "version", strings.HasPrefix(t.ctl("version"), "etcdctl version: 3."), true)
}

func ctlMirror(t *T) {
	t.put("from/a", "1")
	watch := t.begun("to/", clientv3.WithPrefix())
	_, end := t.running("make-mirror", "--prefix", t.dir+"from/", "--dest-prefix", t.dir+"to/", t.endpoints[0])
	defer end()
	equal(t, "existing key", t.events(watch, 1), "to/a=1")
	t.put("from/b", "2")
	equal(t, "new key", t.events(watch, 1), "to/b=2")
}

func ctlUser(t *T) {
	equal(t, "auth status", strings.HasPrefix(t.ctl("auth", "status"), "Authentication Status: false\n"), true)
	equal(t, "--user", t.ctl("--user", "root:secret", "put", t.dir+"a", "x"), "OK\n")
	equal(t, "--password", t.ctl("--user", "root", "--password", "secret", "get", t.dir+"a"), t.dir+"a\nx\n")
}

func ctlDowngrade(t *T) {
	t.refusedCtl("invalid downgrade target version", "downgrade", "validate", "3.1")
}
