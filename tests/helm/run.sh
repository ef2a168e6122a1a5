#!/usr/bin/env bash
# Validates the chart against a private API server, then runs its pods as local processes.
# test_chart.py passes the binary, the ports and the programs.
set -euo pipefail
here=$(realpath "$(dirname "$0")")
binary=$(realpath "$1")
chart=$here/../../config/helm
work=$(mktemp -d)
trap 'jobs -p | xargs -r kill -9; wait 2>/dev/null; rm -rf "$work"' EXIT
cd "$work"

token=$(openssl rand -hex 16)
echo "$token,admin,admin,system:masters" > tokens.csv
openssl genrsa -out accounts.key 2048
etcd --data-dir etcd --listen-client-urls "http://127.0.0.1:$ETCD_PORT" --advertise-client-urls "http://127.0.0.1:$ETCD_PORT" \
    --listen-peer-urls "http://127.0.0.1:$PEER_PORT" &> etcd.log &
kube-apiserver --etcd-servers "http://127.0.0.1:$ETCD_PORT" --cert-dir certs --bind-address 127.0.0.1 --secure-port "$API_PORT" \
    --advertise-address 127.0.0.1 --endpoint-reconciler-type none --token-auth-file tokens.csv --service-account-issuer test \
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key &> apiserver.log &
export KUBECONFIG=$work/kubeconfig
kubectl config set-cluster test --server "https://127.0.0.1:$API_PORT" --certificate-authority "$work/certs/apiserver.crt"
kubectl config set-credentials test --token "$token"
kubectl config set-context test --cluster test --user test --namespace streams
kubectl config use-context test
timeout 120 sh -c 'until kubectl get --raw /readyz 2>/dev/null; do sleep 1; done' || { tail apiserver.log; exit 1; }
kubectl create namespace streams
kubectl label namespace streams pod-security.kubernetes.io/warn=restricted

basic=(--set image.repository=eddyline --set store.url="$work/store" --set-string auth.rootPassword=0123456 --set-json settings.backfill_rows=1000000)
full=("${basic[@]}" --set 'tls.serverSecret=a,tls.clusterSecret=b,store.existingSecret=c,auth.existingSecret=d,meta.storageClass=fast'
    --set 'compute.nodeSelector.disk=ssd,compute.tolerations[0].operator=Exists,frontend.podAnnotations.a=b,image.pullSecrets[0].name=e')
dry_run() { helm template eddyline "$chart" "$@" | kubectl apply --dry-run=server --validate=strict --warnings-as-errors -o json -f -; }
helm lint --strict "$chart" "${full[@]}" --set serviceMonitor.enabled=true
dry_run "${full[@]}" --set store.url=s3://bucket | grep -c EDDYLINE_DISK_CACHE
dry_run "${basic[@]}" > rendered.json
helm install eddyline "$chart" "${basic[@]}"
helm upgrade eddyline "$chart" "${basic[@]}" --set compute.replicas=3

python3 "$here/pods.py" "$binary" rendered.json
