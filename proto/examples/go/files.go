package main

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"syscall"

	"github.com/BurntSushi/toml"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// settings are the router.toml that enrollment has written, and the certificates that it names.
type settings struct {
	ID        string
	Seeds     []string
	TLS       struct{ Dir string }
	mutualTLS grpc.DialOption
	listPath  string
}

func (s *settings) read(path string) error {
	if _, err := toml.DecodeFile(path, s); err != nil {
		return err
	}
	if len(s.Seeds) == 0 {
		return errors.New("it has no seeds")
	}
	// A second process with the same id would take the sessions from this one for good.
	descriptor, err := syscall.Open(filepath.Join(filepath.Dir(path), "lock"), syscall.O_CREAT|syscall.O_RDWR, 0o600)
	if err == nil && syscall.Flock(descriptor, syscall.LOCK_EX|syscall.LOCK_NB) == syscall.EWOULDBLOCK {
		return errors.New("this router already runs")
	}
	own, err := tls.LoadX509KeyPair(filepath.Join(s.TLS.Dir, "certificate.pem"), filepath.Join(s.TLS.Dir, "key.pem"))
	if err != nil {
		return err
	}
	issuers, err := os.ReadFile(filepath.Join(s.TLS.Dir, "ca-controllers.pem"))
	if err != nil {
		return err
	}
	// The addresses of controllers can change, so each of their certificates also has the name `localhost`.
	config := &tls.Config{Certificates: []tls.Certificate{own}, RootCAs: x509.NewCertPool(), ServerName: "localhost"}
	if !config.RootCAs.AppendCertsFromPEM(issuers) {
		return errors.New("ca-controllers.pem has no certificate")
	}
	s.mutualTLS = grpc.WithTransportCredentials(credentials.NewTLS(config))
	s.listPath = filepath.Join(filepath.Dir(path), "list.bin")
	return nil
}

// saveAtomically writes a file so that, after a crash at any moment, it has either its old or its new content.
func saveAtomically(path string, content []byte) error {
	temporary := path + ".new"
	if err := os.WriteFile(temporary, content, 0o600); err != nil {
		return err
	}
	if err := fsync(temporary); err != nil {
		return err
	}
	if err := os.Rename(temporary, path); err != nil {
		return err
	}
	return fsync(filepath.Dir(path))
}

func fsync(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	return file.Sync()
}
