package main

import (
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var upkeep = []check{
	{"status", status},
	{"hashes", hashes},
	{"members", members},
	{"alarms and defragmentation", alarms},
	{"a user's name without authentication", userWithoutAuthentication},
}

func status(t *T) {
	t.put("a", "x")
	leaders := map[uint64]bool{}
	for _, endpoint := range t.endpoints {
		told, err := t.Status(t.ctx, endpoint)
		t.ok(err)
		leaders[told.Leader] = true
		var major, minor, patch int
		_, err = fmt.Sscanf(told.Version, "%d.%d.%d", &major, &minor, &patch)
		t.ok(err)
		equal(t, "version supports the features that Kubernetes needs: "+told.Version, major == 3 && minor >= 6, true)
		equal(t, "sizes, term, index", told.DbSize > 0 && told.RaftTerm > 0 && told.RaftIndex > 0, true)
		equal(t, "a voter", told.IsLearner, false)
		equal(t, "errors", strings.Join(told.Errors, " "), "")
	}
	equal(t, "distinct leaders reported", len(leaders), 1)
	equal(t, "a leader", leaders[0], false)
}

func hashes(t *T) {
	revision := t.put("a", "x")
	t.put("a", "y")
	found := map[uint32]bool{}
	for _, endpoint := range t.endpoints {
		// The node may not have applied the revision yet.
		t.ok(readThrough(t, endpoint))
		told, err := t.HashKV(t.ctx, endpoint, revision)
		t.ok(err)
		found[told.Hash] = true
		equal(t, "the revision that was hashed", told.HashRevision, revision)
	}
	equal(t, "hashes of one revision", len(found), 1)
}

// readThrough makes one node catch up with all earlier writes.
func readThrough(t *T, endpoint string) error {
	client, err := clientv3.New(config(t.ctx, []string{endpoint}))
	if err != nil {
		return err
	}
	defer client.Close()
	_, err = client.Get(t.ctx, t.dir)
	return err
}

func members(t *T) {
	told, err := t.MemberList(t.ctx)
	t.ok(err)
	equal(t, "members", len(told.Members), len(t.endpoints))
	for _, member := range told.Members {
		equal(t, member.Name+" has an address", len(member.ClientURLs) > 0 && len(member.PeerURLs) > 0, true)
	}
	t.ok(t.Sync(t.ctx))
	equal(t, "discovered endpoints", len(t.Endpoints()), len(t.endpoints))
	t.put("a", "through one of them")
}

func alarms(t *T) {
	told, err := t.AlarmList(t.ctx)
	t.ok(err)
	equal(t, "alarms", len(told.Alarms), 0)
	_, err = t.AlarmDisarm(t.ctx, &clientv3.AlarmMember{})
	t.ok(err)
	for _, endpoint := range t.endpoints {
		_, err = t.Defragment(t.ctx, endpoint)
		t.ok(err)
	}
}

func userWithoutAuthentication(t *T) {
	with := config(t.ctx, t.endpoints)
	with.Username, with.Password = "root", "secret"
	client, err := clientv3.New(with)
	t.ok(err)
	defer client.Close()
	_, err = client.Put(t.ctx, t.dir+"a", "x")
	t.ok(err)
	told, err := client.AuthStatus(t.ctx)
	t.ok(err)
	equal(t, "enabled", told.Enabled, false)
	_, err = client.Authenticate(t.ctx, "root", "secret")
	t.refused("token request", err, rpctypes.ErrAuthNotEnabled)
}
