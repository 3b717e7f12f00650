// Package launcher starts the clusters of all Go programs in tests/: members of etcd or RaftKV on free ports of loopback, with
// etcd's flags, and the commands that run beside them. It needs Linux.
package launcher

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// Config describes a cluster. The fields from TLS on are optional.
type Config struct {
	// Command accepts the flags of etcd, and may end with some. Its paths must be absolute.
	Command []string
	// Directory gets the data and the logs.
	Directory string
	// Prefix and a number make the name of a member.
	Prefix string
	Size   int

	// TLS is for clients. With it, all URLs are https, and Command must name the certificates.
	TLS *tls.Config
	// Proxy returns the address at which other members reach a peer address.
	Proxy func(address string) string
	// ProbeTimeout is how long AwaitReady waits for one answer. The default is 300 ms.
	ProbeTimeout time.Duration
	// Echo gets a copy of the members' output.
	Echo io.Writer
}

// A Cluster has the members with which it was bootstrapped.
type Cluster struct {
	Config
	Members []*Member
}

// A Member is a process that serves etcd's API. A frontend has no PeerURL and no DataDir.
type Member struct {
	*Process
	ClientURL string
	// PeerURL is the advertised one, which can be a proxy's.
	PeerURL string
	DataDir string

	cluster *Cluster
}

// New prepares the members, and starts none.
func New(config Config) *Cluster {
	c := &Cluster{Config: config}
	for number := range c.Size {
		c.Members = append(c.Members, c.newMember(number, "new"))
	}
	for _, m := range c.Members {
		m.Args = append(m.Args, m.IdentityFlags()...)
	}
	return c
}

// Newcomer prepares one more member, which is not among Members. Add its PeerURL to the running cluster before you start it.
func (c *Cluster) Newcomer() *Member {
	m := c.newMember(c.Size, "existing")
	m.Args = append(m.Args, m.IdentityFlags()...)
	return m
}

func (c *Cluster) newMember(number int, state string) *Member {
	name := fmt.Sprint(c.Prefix, number)
	clientURL := c.urlOf(loopback(FreePort()))
	peerAddress := loopback(FreePort())
	flags := []string{
		"--listen-client-urls", clientURL,
		"--advertise-client-urls", clientURL,
		"--listen-peer-urls", c.urlOf(peerAddress),
		"--initial-cluster-state", state,
	}
	if c.Proxy != nil {
		peerAddress = c.Proxy(peerAddress)
	}
	process := NewProcess(c.Directory, name, slices.Concat(c.Command, flags)...)
	process.Echo = c.Echo
	return &Member{Process: process, ClientURL: clientURL, PeerURL: c.urlOf(peerAddress), DataDir: filepath.Join(c.Directory, name), cluster: c}
}

// IdentityFlags returns the flags that the member shares with `etcdutl snapshot restore`.
func (m *Member) IdentityFlags() []string {
	var peers []string
	for _, peer := range m.cluster.Members {
		peers = append(peers, peer.Name+"="+peer.PeerURL)
	}
	if !slices.Contains(m.cluster.Members, m) {
		peers = append(peers, m.Name+"="+m.PeerURL)
	}
	return []string{
		"--name", m.Name,
		"--data-dir", m.DataDir,
		"--initial-advertise-peer-urls", m.PeerURL,
		"--initial-cluster", strings.Join(peers, ","),
	}
}

// Frontend prepares a frontend that routes to the members of a cluster of RaftKV without TLS.
func (c *Cluster) Frontend(requestTimeout time.Duration) (*Member, error) {
	port := FreePort()
	file := filepath.Join(c.Directory, "frontend.ini")
	settings := fmt.Sprintf("[FrontEnd]\nport = %d\nrequest_timeout_ms = %d\n", port, requestTimeout.Milliseconds())
	if err := os.WriteFile(file, []byte(settings), 0o644); err != nil {
		return nil, err
	}
	servers := c.addresses(func(m *Member) string { return m.PeerURL })
	secret := filepath.Join(c.Members[0].DataDir, "secret")
	process := NewProcess(c.Directory, "frontend", c.Command[0], "--config", file, "--servers", servers, "--secret", secret)
	return &Member{Process: process, ClientURL: c.urlOf(loopback(port)), cluster: c}, nil
}

// Start starts all members, and does not wait until they serve.
func (c *Cluster) Start() error {
	for _, m := range c.Members {
		if err := m.Start(); err != nil {
			return err
		}
	}
	return nil
}

// AwaitReady returns when all members are ready. The timeout is for each.
func (c *Cluster) AwaitReady(timeout time.Duration) error {
	for _, m := range c.Members {
		if err := m.AwaitReady(timeout); err != nil {
			return err
		}
	}
	return nil
}

// AwaitReady returns when the member answers a linearizable read without a login. Each attempt has a new connection, so that the
// backoff of gRPC does not add to the time of a restart.
func (m *Member) AwaitReady(timeout time.Duration) error {
	return m.Await(timeout, 50*time.Millisecond, func() bool {
		client, err := Connect([]*Member{m})
		if err != nil {
			return false
		}
		defer client.Close()
		ctx, cancel := context.WithTimeout(context.Background(), cmp.Or(m.cluster.ProbeTimeout, 300*time.Millisecond))
		defer cancel()
		_, err = client.Get(ctx, "ready")
		return err == nil
	})
}

// Kill returns when all members have ended.
func (c *Cluster) Kill() {
	for _, m := range c.Members {
		m.Kill()
	}
}

// Connect returns a client of some members of one cluster.
func Connect(members []*Member, options ...grpc.DialOption) (*etcd.Client, error) {
	var urls []string
	for _, m := range members {
		urls = append(urls, m.ClientURL)
	}
	return etcd.New(etcd.Config{Endpoints: urls, Logger: zap.NewNop(), TLS: members[0].cluster.TLS, DialOptions: options})
}

// Addresses returns the value of --address for the commands of RaftKV.
func (c *Cluster) Addresses() string {
	return c.addresses(func(m *Member) string { return m.ClientURL })
}

func (c *Cluster) addresses(urlOf func(*Member) string) string {
	var addresses []string
	for _, m := range c.Members {
		addresses = append(addresses, strings.TrimPrefix(urlOf(m), "http://"))
	}
	return strings.Join(addresses, ",")
}

func (c *Cluster) urlOf(address string) string {
	if c.TLS != nil {
		return "https://" + address
	}
	return "http://" + address
}

func loopback(port int) string { return fmt.Sprint("127.0.0.1:", port) }
