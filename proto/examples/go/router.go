// A small Pilothouse router: it registers, and then prints and saves each list of controllers.
//
// It is for learning, and leaves out:
//   - the signatures of lists, so it trusts any single controller, and the checks of a list that `adopt` lacks;
//   - the renewal of its certificate, which expires after 90 days;
//   - a second session, the checks of the ids in Welcome, and leaving a controller that has lost its cluster;
//   - growing pauses between attempts, `retry_after_ms`, and the new boot id after `stale_registration`;
//   - services, and everything on disk except the list.
//
// tests/python/router.py is a complete router, and proto/README.md has all the rules.
//
// The messages, such as Hello, are generated from router.proto. files.go reads the settings and writes the list.
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"log"
	"math/big"
	"os"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

const (
	protocol = 2
	software = "go-example"
	timeout  = 5 * time.Second
)

type router struct {
	settings
	bootID    []byte
	held      *HeldVersion // It is nil until the router has a list.
	lock      sync.Mutex   // It guards the endpoints, which the registration reads too.
	endpoints []string
	// A value in it asks for a registration. An unchanged one costs the cluster no write.
	registrationDue chan struct{}
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: router ROUTER.TOML")
	}
	r := &router{bootID: make([]byte, 16), registrationDue: make(chan struct{}, 1)}
	if err := r.settings.read(os.Args[1]); err != nil {
		log.Fatalf("cannot start with %s: %v", os.Args[1], err)
	}
	if _, err := rand.Read(r.bootID); err != nil {
		log.Fatalf("cannot draw a boot id: %v", err)
	}
	refusal := "missing"
	if saved, err := os.ReadFile(r.listPath); err == nil {
		refusal = r.adopt(saved)
	} else if !os.IsNotExist(err) {
		refusal = "unreadable"
	}
	if refusal != "" {
		fmt.Printf("the saved list is %s: starting from the seeds\n", refusal)
	}
	// A registration needs a leader. Lists do not, so the session must not wait for the registration.
	go func() {
		for {
			r.tryControllers("cannot register at", r.register)
			<-r.registrationDue
		}
	}()
	r.tryControllers("no session with", r.session)
}

// tryControllers tries the listed controllers and then the seeds, again and again, until an attempt succeeds.
func (r *router) tryControllers(failure string, attempt func(RouterControlClient) error) {
	for {
		r.lock.Lock()
		addresses := append(append([]string{}, r.endpoints...), r.Seeds...)
		r.lock.Unlock()
		for _, address := range addresses {
			// From gRPC 1.63 on, use grpc.NewClient. The gRPC of Debian 12 has only Dial.
			connection, err := grpc.Dial(strings.TrimPrefix(address, "https://"), r.mutualTLS, grpc.WithNoProxy())
			if err == nil {
				err = attempt(NewRouterControlClient(connection))
				connection.Close()
			}
			if err == nil {
				return
			}
			fmt.Printf("%s %s: %v\n", failure, address, err)
			pause()
		}
	}
}

// pause waits for a random time, because the routers of a fleet must not all return at once.
func pause() {
	jitter, err := rand.Int(rand.Reader, big.NewInt(800))
	if err != nil {
		log.Fatalf("cannot draw a pause: %v", err)
	}
	time.Sleep(time.Duration(200+jitter.Int64()) * time.Millisecond)
}

// registerAgain is for every session, because the cluster may have lost the record, as in a restore.
func (r *router) registerAgain() {
	select {
	case r.registrationDue <- struct{}{}:
	default: // A registration is already due.
	}
}

func (r *router) register(controller RouterControlClient) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, err := controller.Register(ctx, &RegisterRequest{RouterId: r.ID, SoftwareVersion: software, BootId: r.bootID,
		ProtocolMin: protocol, ProtocolMax: protocol, Sequence: 1})
	if err == nil {
		fmt.Println("registered as", r.ID)
	}
	return err
}

// session follows the lists of one controller, and returns why the session has ended.
func (r *router) session(controller RouterControlClient) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	silence := timeout
	watchdog := time.AfterFunc(silence, cancel) // A frozen host closes no connection.
	defer watchdog.Stop()
	stream, err := controller.Session(ctx)
	if err != nil {
		return err
	}
	hello := &Hello{RouterId: r.ID, SoftwareVersion: software, BootId: r.bootID,
		ProtocolMin: protocol, ProtocolMax: protocol, Held: r.held}
	// If any Send fails, the next Recv returns the reason.
	_ = stream.Send(&RouterMessage{Kind: &RouterMessage_Hello{Hello: hello}})
	var firstHeartbeat sync.Once
	for {
		message, err := stream.Recv()
		if ctx.Err() != nil {
			return errors.New("the controller is silent")
		} else if err != nil {
			return err
		}
		switch kind := message.Kind.(type) {
		case *ControllerMessage_Welcome:
			if kind.Welcome.Protocol != protocol {
				return errors.New("the controller chose a protocol that was not offered")
			}
			fmt.Printf("controller %d chose protocol %d\n", kind.Welcome.ControllerId, kind.Welcome.Protocol)
		case *ControllerMessage_Update:
			_ = stream.Send(r.answer(kind.Update))
		case *ControllerMessage_Heartbeat: // Both sides have the same interval, so an answer to each heartbeat is enough.
			_ = stream.Send(&RouterMessage{Kind: &RouterMessage_Heartbeat{Heartbeat: &RouterHeartbeat{Held: r.held}}})
			firstHeartbeat.Do(r.registerAgain)
		case *ControllerMessage_Refused:
			return errors.New(kind.Refused.Reason)
		case *ControllerMessage_Goodbye:
			return errors.New(kind.Goodbye.Reason)
		}
		// Either kind of message can set the interval. The getters return 0 for any other kind.
		if intervalMs := message.GetWelcome().GetHeartbeatMs() + message.GetHeartbeat().GetHeartbeatMs(); intervalMs > 0 {
			silence = 3 * time.Duration(intervalMs) * time.Millisecond
		}
		watchdog.Reset(silence)
	}
}

func (r *router) answer(update *ListUpdate) *RouterMessage {
	refusal := "undecodable"
	if update.Protocol == protocol {
		refusal = r.adopt(update.List)
	}
	if refusal != "" {
		fmt.Println("refused a list:", refusal)
		return &RouterMessage{Kind: &RouterMessage_Nack{Nack: &Nack{Nonce: update.Nonce, Reason: refusal}}}
	}
	ack := &Ack{Nonce: update.Nonce, Version: r.held.Version, Digest: r.held.Digest}
	return &RouterMessage{Kind: &RouterMessage_Ack{Ack: ack}}
}

// adopt starts to use a list, or returns the reason to refuse it. A refusal keeps the held list.
func (r *router) adopt(encoded []byte) string {
	offered := &ControllerList{}
	if proto.Unmarshal(encoded, offered) != nil {
		return "undecodable"
	}
	var endpoints []string
	for _, controller := range offered.Controllers {
		endpoints = append(endpoints, controller.Endpoints...)
	}
	digest := sha256.Sum256(encoded)
	switch {
	case len(endpoints) == 0:
		return "empty"
	case r.held != nil && !bytes.Equal(offered.ClusterId, r.held.ClusterId):
		return "foreign_cluster"
	case bytes.Equal(digest[:], r.held.GetDigest().GetValue()):
		return ""
	case isOlder(offered.Version, r.held.GetVersion()):
		return "stale"
	case !isOlder(r.held.GetVersion(), offered.Version):
		return "conflict"
	}
	if err := saveAtomically(r.listPath, encoded); err != nil {
		fmt.Println("cannot save the list, but using it anyway:", err)
	}
	r.held = &HeldVersion{ClusterId: offered.ClusterId, Version: offered.Version, Digest: &Digest{Scheme: 1, Value: digest[:]}}
	r.lock.Lock()
	r.endpoints = endpoints
	r.lock.Unlock()
	fmt.Printf("list %d.%d: %s\n", offered.Version.Epoch, offered.Version.Index, strings.Join(endpoints, " "))
	return ""
}

func isOlder(a, b *ListVersion) bool {
	return a.GetEpoch() < b.GetEpoch() || a.GetEpoch() == b.GetEpoch() && a.GetIndex() < b.GetIndex()
}
