// Opens connections at a fixed rate, each with a full TLS handshake and one request. It uses the certificate in its working
// directory, and prints how many connections were served each second, and how many failed:
//
//	connections 127.0.0.1:9001 RATE SECONDS
package main

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

func isServed(address string, config *tls.Config) bool {
	deadline := time.Now().Add(10 * time.Second)
	connection, err := tls.DialWithDialer(&net.Dialer{Deadline: deadline}, "tcp", address, config)
	if err != nil {
		return false
	}
	defer connection.Close()
	connection.SetDeadline(deadline)
	io.WriteString(connection, "GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n")
	status, _ := io.ReadAll(io.LimitReader(connection, 12))
	return string(status) == "HTTP/1.1 200"
}

func main() {
	rate, _ := strconv.Atoi(os.Args[2])
	seconds, _ := strconv.Atoi(os.Args[3])
	certificate, err := tls.LoadX509KeyPair("tls.crt", "tls.key")
	if err != nil {
		log.Fatal(err)
	}
	// Verifying the server would only take CPU time from it.
	config := &tls.Config{Certificates: []tls.Certificate{certificate}, InsecureSkipVerify: true}
	var served atomic.Int64
	var running sync.WaitGroup
	start := time.Now()
	for n := range rate * seconds {
		time.Sleep(time.Until(start.Add(time.Duration(n) * time.Second / time.Duration(rate))))
		running.Go(func() {
			if isServed(os.Args[1], config) {
				served.Add(1)
			}
		})
	}
	running.Wait()
	fmt.Printf("%.0f %d\n", float64(served.Load())/time.Since(start).Seconds(), int64(rate*seconds)-served.Load())
}
