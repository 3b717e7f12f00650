package launcher

import (
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
)

// The ports lie below those of outgoing connections, one of which could take the port of a member that is down.
const lowestPort, highestPort = 12_000, 31_000

// reservations keeps the garbage collector from closing the sockets.
var reservations sync.Map

// FreePort reserves a port of loopback until this program ends, and panics if there is none. A UDP socket with the same number
// marks the port as reserved, also for the launchers in TypeScript and Python.
func FreePort() int {
	for range 2000 {
		port := lowestPort + rand.IntN(highestPort-lowestPort)
		address := fmt.Sprint("127.0.0.1:", port)
		reservation, err := net.ListenPacket("udp", address)
		if err != nil {
			continue
		}
		if listener, err := net.Listen("tcp", address); err == nil {
			listener.Close()
			reservations.Store(port, reservation)
			return port
		}
		reservation.Close()
	}
	panic("no free port")
}
