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

// issueCertificates creates a CA, a certificate for each node, and one for the client.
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
			t.URIs, t.IPAddresses = []*url.URL{must.Get(url.Parse(uri))}, []net.IP{net.IPv4(127, 0, 0, 1)}
			t.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
		}
		for ext, block := range map[string]*pem.Block{
			".crt": {Type: "CERTIFICATE", Bytes: must.Get(x509.CreateCertificate(rand.Reader, t, ca, key.Public(), caKey))},
			".key": {Type: "PRIVATE KEY", Bytes: must.Get(x509.MarshalPKCS8PrivateKey(key))},
		} {
			must.Do(os.WriteFile(c.dir+"/"+name+ext, pem.EncodeToMemory(block), 0o600))
		}
	}
	issue("ca", "")
	issue("root", "kv://user/root")
	for i := 1; i <= Size; i++ {
		issue(fmt.Sprint("n", i), fmt.Sprint("kv://node/", i))
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must.Get(os.ReadFile(c.dir + "/ca.crt")))
	c.tls = &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{must.Get(tls.LoadX509KeyPair(c.dir+"/root.crt", c.dir+"/root.key"))}}
}
