package slow

import (
	"net"
	"slices"
	"sync"
	"time"

	"conformance/internal/must"
)

// A Network delays the connections of its proxies.
type Network struct {
	mutex         sync.Mutex
	roundTrip     time.Duration
	bitsPerSecond float64
	busyUntil     time.Time
	// frozen is locked while no data passes.
	frozen sync.RWMutex
}

// Delay sets the time of a round trip.
func (n *Network) Delay(roundTrip time.Duration) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.roundTrip = roundTrip
}

// Freeze makes the proxies stop reading, as a suspended process does, until thaw is called.
func (n *Network) Freeze() (thaw func()) {
	n.frozen.Lock()
	return n.frozen.Unlock
}

// Limit sets the bandwidth that all connections share. Zero lifts the limit.
func (n *Network) Limit(bitsPerSecond float64) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.bitsPerSecond = bitsPerSecond
}

// transmit waits for a turn on the wire, and returns how many of the bytes it takes, and when the last of them arrives.
// Turns are short, so a heartbeat does not wait for another connection's backlog.
func (n *Network) transmit(bytes int) (int, time.Time) {
	// The queue keeps the wire busy if a sender wakes late.
	const turnBytes, queue = 32 << 10, 10 * time.Millisecond
	n.frozen.RLock()
	n.mutex.Lock()
	sent, delay := time.Now(), n.roundTrip/2
	if n.bitsPerSecond != 0 {
		bytes = min(bytes, turnBytes)
		sent = sent.Add(max(0, n.busyUntil.Sub(sent)) + time.Duration(8e9*float64(bytes)/n.bitsPerSecond))
		n.busyUntil = sent
	}
	n.mutex.Unlock()
	n.frozen.RUnlock()
	time.Sleep(time.Until(sent) - queue)
	return bytes, sent.Add(delay)
}

// relay copies one direction of a connection, and delays it by half a round trip.
func (n *Network) relay(from, to net.Conn) {
	type chunk struct {
		due  time.Time
		data []byte
	}
	inFlight := make(chan chunk, 1024)
	defer close(inFlight)
	go func() {
		defer to.Close()
		for c := range inFlight {
			SleepUntil(c.due)
			_, _ = to.Write(c.data) // The other direction notices a broken connection.
		}
	}()
	buffer := make([]byte, 256<<10)
	// The kernel would grow this buffer to megabytes, and hide a full link from the sender.
	_ = from.(*net.TCPConn).SetReadBuffer(len(buffer))
	for {
		length, err := from.Read(buffer)
		if err != nil {
			return
		}
		for data := slices.Clone(buffer[:length]); len(data) > 0; {
			taken, due := n.transmit(len(data))
			inFlight <- chunk{due, data[:taken]}
			data = data[taken:]
		}
	}
}

// Proxy returns a listener whose connections lead to target through the network.
func (n *Network) Proxy(target string) net.Listener {
	listener := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	go func() {
		for in, err := listener.Accept(); err == nil; in, err = listener.Accept() {
			out, err := net.Dial("tcp", target)
			if err != nil {
				in.Close()
				continue
			}
			go n.relay(in, out)
			go n.relay(out, in)
		}
	}()
	return listener
}
