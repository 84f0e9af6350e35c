package cluster

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"os"
	"time"

	"conformance/internal/must"
)

// Nameless has a certificate without a common name. With users, etcd accepts no other for JSON.
const Nameless = "nameless"

// Users are the clients that have a certificate.
var Users = []string{"root", "apiserver", Nameless}

// issueCertificates creates a CA, and a certificate for each node and each user.
func (c *Cluster) issueCertificates() {
	var ca *x509.Certificate
	var caKey *ecdsa.PrivateKey
	issue := func(name, uri string) {
		key := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
		t := &x509.Certificate{SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: name},
			NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0), BasicConstraintsValid: true}
		if ca == nil {
			t.IsCA, t.KeyUsage = true, x509.KeyUsageCertSign
			ca, caKey = t, key
		} else {
			// A replaced node gets another id, which etcd's certificates do not name.
			if !c.options.AsEtcd {
				t.URIs = []*url.URL{must.Get(url.Parse(uri))}
			}
			t.IPAddresses = []net.IP{net.IPv4(127, 0, 0, 1)}
			t.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
		}
		if name == Nameless {
			t.Subject, t.URIs = pkix.Name{Organization: []string{name}}, nil
		}
		for ext, block := range map[string]*pem.Block{
			".crt": {Type: "CERTIFICATE", Bytes: must.Get(x509.CreateCertificate(rand.Reader, t, ca, key.Public(), caKey))},
			".key": {Type: "PRIVATE KEY", Bytes: must.Get(x509.MarshalPKCS8PrivateKey(key))},
		} {
			must.Do(os.WriteFile(c.dir+"/"+name+ext, pem.EncodeToMemory(block), 0o600))
		}
	}
	issue("ca", "")
	for _, user := range Users {
		issue(user, "kv://user/"+user)
	}
	for i := 1; i <= Size; i++ {
		issue(fmt.Sprint("n", i), fmt.Sprint("kv://node/", i))
	}
}

func (c *Cluster) clientTLS(user string) *tls.Config {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must.Get(os.ReadFile(c.dir + "/ca.crt")))
	pair := must.Get(tls.LoadX509KeyPair(c.dir+"/"+user+".crt", c.dir+"/"+user+".key"))
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}}
}
