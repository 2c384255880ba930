# shellcheck shell=bash
# The life of a cluster on Kubernetes, by the commands of docs/operate/deploying.md.
source .ci/runtimes/common.sh
source .ci/runtimes/cluster.sh

chart=ops/deploy/chart
certs=$work/certs
# The name server's answers last only 2 s.
quick=(--set 'minReadySeconds=15,resources.requests.cpu=100m,settings.spin=never' --set-string image.tag=0)

cli() { kubectl exec ringwood-0 -- ringwood "$@"; }
upgrade() { helm upgrade ringwood "$chart" --reset-then-reuse-values "$@" >"$work/last.log" 2>&1 || fail "the upgrade failed"; }
pod_ids() { kubectl get pods "$@" -o 'jsonpath={range .items[*]}{.metadata.uid}{.metadata.deletionTimestamp}{end}'; }
is_gone() { [[ -z $(kubectl get pod "$1" --ignore-not-found -o name) ]]; }

# Takes a StatefulSet, and a condition on its status.
has_status() { kubectl get statefulset "$1" -o json | jq -e ".status.observedGeneration == .metadata.generation and (.status | $2)"; }

# Takes a release and a number. Waits until that many pods are up to date and available, and are the members.
await_nodes() {
    eventually has_status "$1" "[.replicas, .updatedReplicas, .availableReplicas] == [$2, $2, $2]"
    eventually has_members "$1" "length == $2 and all(.state == \"active\" and .replicas > 0)"
    eventually kubectl exec "$1-0" -- ringwood status
}
has_members() { kubectl exec "$1-0" -- ringwood member list -o json | jq -e ".members | $2"; }

evict() {
    jq -n --arg pod "$1" '{apiVersion: "policy/v1", kind: "Eviction", metadata: {name: $pod}}' |
        kubectl create --raw "/api/v1/namespaces/default/pods/$1/eviction" -f -
}

print_state() {
    (($? != 0)) || return 0
    kubectl get pods -o wide
    kubectl get events --field-selector type=Warning | tail -n 20
    kubectl logs --selector app.kubernetes.io/name --all-containers --prefix --tail 8
}

test_install() {
    say "the chart needs a CA, and then installs three nodes with TLS"
    local install=(helm install ringwood "$chart" "${quick[@]}" --set 'outside.enabled=true,zonesAsRacks=true')
    is_refused 'the Secret ringwood-ca does not exist' "${install[@]}"
    ringwood cert init --dir "$certs" >/dev/null 2>&1
    kubectl create secret generic ringwood-ca --from-file "$certs/ca.crt,$certs/ca.key,$certs/gossip.key"
    "${install[@]}" >/dev/null
    await_nodes ringwood 3
    has_members ringwood '[.[].rack] | sort == ["zone-0", "zone-1", "zone-2"]'
    is_refused 'No such file' kubectl exec ringwood-0 -- ls /etc/ringwood-tls/ca.key
    is_refused TLS ringwood status --endpoints ringwood-0.ringwood.default.svc
    prints ringwood_node_info curl -fsS --cacert "$certs/ca.crt" --cert "$certs/admin.crt" --key "$certs/admin.key" \
        https://ringwood.default.svc:9401/metrics

    local tls=(security.protocol=ssl "ssl.ca.location=$certs/ca.crt" "ssl.certificate.location=$certs/admin.crt" "ssl.key.location=$certs/admin.key")
    cli topic create inside --partitions 6 >/dev/null
    cli topic create outside --partitions 6 >/dev/null
    start_load inside ringwood.default.svc:9092 "${tls[@]}"
    start_load outside 10.0.0.1:30094,10.0.0.2:30094,10.0.0.3:30094,10.0.0.4:30094 "${tls[@]}"
}

test_growing() {
    say "growing takes one step, and restarts no pod"
    local before
    before=$(pod_ids ringwood-{0..2})
    upgrade --set replicas=4
    await_nodes ringwood 4
    [[ $(pod_ids ringwood-{0..2}) == "$before" ]] || fail "a pod was restarted"

    say "neither an upgrade nor a rollback drops a member"
    is_refused 'would have no pod: ringwood-3' helm upgrade ringwood "$chart" --reset-then-reuse-values --set replicas=3
    is_refused 'would have no pod: ringwood-3' helm rollback ringwood 1
    # Helm leaves a refused rollback pending.
    helm rollback ringwood 2
    has_status ringwood '.readyReplicas == 4'
}

test_update() {
    say "a restart and an eviction wait while a member has been scaled away"
    local before
    before=$(pod_ids ringwood-{0..2})
    kubectl scale statefulset ringwood --replicas 2
    kubectl rollout restart statefulset/ringwood
    eventually is_gone ringwood-3
    sleep 25
    [[ $(pod_ids ringwood-{0..2}) == "$before" ]] || fail "a second pod was stopped"
    is_refused 'disruption budget' evict ringwood-0
    is_refused 'the StatefulSet is scaled to 2' kubectl exec ringwood-0 -- ringwood-ready localhost /readyz/rollout

    say "a rolling update"
    upgrade --set-string image.tag=1 --force-conflicts
    await_nodes ringwood 4
    kubectl get pods --selector app.kubernetes.io/name=ringwood -o json | jq -e 'all(.items[].spec.containers[0].image; . == "ringwood:1")'
}

test_deleted_pod() {
    say "a pod is deleted, and an eviction waits for it"
    kubectl delete pod ringwood-1
    is_refused 'disruption budget' evict ringwood-2
    await_nodes ringwood 4
}

test_lost_volume() {
    say "a founder loses its volume"
    kubectl delete pvc data-ringwood-1 --wait=false
    kubectl delete pod ringwood-1
    eventually prints '^ready' kubectl logs ringwood-1
    is_refused 'disruption budget' evict ringwood-2
    cli member replace ringwood-1 ringwood-1 --reuse-certificate --yes --wait >"$work/last.log" 2>&1 || fail "no replacement"
    await_nodes ringwood 4
}

test_shrinking() {
    say "shrinking works once the member is removed"
    cli member remove ringwood-3 --yes --wait >"$work/last.log" 2>&1 || fail "no removal"
    upgrade --set replicas=3
    await_nodes ringwood 3
    kubectl delete pvc data-ringwood-3
    check_load inside
    check_load outside
    helm uninstall ringwood --wait
    kubectl delete pvc --all
}

test_one_machine() {
    say "the profile for one machine gives one node, which grows to three and shrinks again"
    helm install small "$chart" --values "$chart/values-one-machine.yaml" "${quick[@]}" \
        --set 'tls.enabled=false,nodeSelector.kubernetes\.io/hostname=machine-4' >/dev/null
    await_nodes small 1
    prints ringwood_node_info curl -fsS http://small-0.small.default.svc.cluster.local:9401/metrics
    start_load small small.default.svc:9092
    helm upgrade small "$chart" --reset-then-reuse-values --set replicas=3 >/dev/null
    await_nodes small 3
    check_load small
    kubectl exec small-0 -- ringwood log alter log-{0..15} __kafka_groups small-0 --replicas 1 --yes --wait
    kubectl exec small-0 -- ringwood member remove small-1 small-2 --yes --wait
    helm upgrade small "$chart" --reset-then-reuse-values --set replicas=1 >/dev/null
    await_nodes small 1
    helm uninstall small
}

test_plain_manifest() {
    say "the plain manifests give a cluster, and applying them again keeps an added node"
    sed 's/image: ringwood:.*/image: ringwood:0/; s/# allow-plaintext/allow-plaintext/; s/minReadySeconds: .*/minReadySeconds: 15/' \
        ops/deploy/kubernetes.yaml >"$work/kubernetes.yaml"
    local apply=(kubectl apply --validate=strict --warnings-as-errors -f "$work/kubernetes.yaml" -f ops/deploy/kubernetes-outside.yaml)
    "${apply[@]}" >/dev/null
    kubectl scale statefulset ringwood --replicas 4
    await_nodes ringwood 4
    "${apply[@]}" >/dev/null
    [[ $(kubectl get statefulset ringwood -o 'jsonpath={.spec.replicas}') == 4 ]] || fail "applying has changed the size"
}

say "starting Kubernetes"
start_kubernetes >/dev/null
trap print_state EXIT
for name in install growing update deleted_pod lost_volume shrinking one_machine plain_manifest; do "test_$name"; done
say "passed"
