# shellcheck shell=bash
# A minimal control plane on the store at 127.0.0.1:2379. It needs hosts.sh.

k() { kubectl --kubeconfig kubeconfig --cache-dir cache "$@"; }

# start_apiserver COMPACTION_INTERVAL [FLAG…]: the flags name another store.
start_apiserver() {
    (($# > 1)) || set -- "$1" --etcd-servers http://127.0.0.1:2379
    [ -e key ] || openssl genrsa -out key 2048 2> /dev/null
    echo secret,admin,admin,system:masters > tokens
    start apiserver kube-apiserver "${@:2}" --cert-dir serving --token-auth-file tokens \
        --bind-address 127.0.0.1 --advertise-address "${subnet:?}.254" --service-cluster-ip-range 10.0.0.0/24 \
        --service-account-issuer https://localhost --service-account-key-file key --service-account-signing-key-file key \
        --etcd-compaction-interval "$1"
    {
        k config set-cluster local --server https://127.0.0.1:6443 --certificate-authority serving/apiserver.crt
        k config set-credentials admin --token secret
        k config set-context local --cluster local --user admin --namespace test
        k config use-context local
    } > /dev/null
    eventually k get --raw /readyz
}

# start_controllers NAME,… [FLAG…]
start_controllers() {
    start controllers kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 --controllers "$@"
}
