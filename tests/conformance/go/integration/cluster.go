// Package integration takes the place of etcd's test framework, which runs etcd inside the test process.
// Its clusters are the servers in the variable ENDPOINTS, whatever a test asks for.
package integration

import (
	"os"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const DefaultTokenJWT = ""

type ClusterConfig struct {
	Size          int
	AuthToken     string
	SnapshotCount int
}

type Cluster struct{ Members []*clientv3.Client }

type Services struct {
	KV    pb.KVClient
	Lease pb.LeaseClient
	Auth  pb.AuthClient
}

func BeforeTest(*testing.T) {}

func NewCluster(t *testing.T, _ *ClusterConfig) *Cluster {
	cluster := &Cluster{}
	for _, endpoint := range strings.Split(os.Getenv("ENDPOINTS"), ",") {
		client, err := clientv3.NewFromURL(endpoint)
		if err != nil {
			t.Fatal(err)
		}
		cluster.Members = append(cluster.Members, client)
	}
	return cluster
}

func (c *Cluster) Client(n int) *clientv3.Client { return c.Members[n] }

func (c *Cluster) RandClient() *clientv3.Client { return c.Members[len(c.Members)-1] }

func (c *Cluster) Terminate(*testing.T) {}

func NewClient(_ *testing.T, config clientv3.Config) (*clientv3.Client, error) {
	return clientv3.New(config)
}

func ToGRPC(client *clientv3.Client) Services {
	connection := client.ActiveConnection()
	return Services{pb.NewKVClient(connection), pb.NewLeaseClient(connection), pb.NewAuthClient(connection)}
}

func SameError(got, want error) bool { return rpctypes.Error(got) == rpctypes.Error(want) }
