# shellcheck shell=bash
# Starts a Kubernetes of four machines in three zones, with the images ringwood:0 and ringwood:1.
# shellcheck disable=SC2154 # common.sh sets the variables.

machines=(1 2 3 4)
gateway=10.0.0.254
export KUBECONFIG=$work/kubeconfig

save_images() {
    start_docker --iptables=false
    build_image
    docker tag ringwood ringwood:0
    docker tag ringwood ringwood:1
    docker build --quiet --tag pause:local - <<<$'FROM debian:bookworm-slim\nUSER 65535\nENTRYPOINT ["sleep", "infinity"]'
    docker save --output "$work/images.tar" ringwood:0 ringwood:1 pause:local
    kill "$dockerd"
    wait "$dockerd"
}

# Takes a program and its flags.
daemon() { "$@" >"$work/$1.log" 2>&1 & }

start_control_plane() {
    local pki=$work/pki token=$SRANDOM$SRANDOM
    ip link add machines up type bridge
    ip address add "$gateway/24" dev machines
    echo 1 >/proc/sys/net/ipv4/ip_forward
    ringwood cert init --dir "$pki" 2>/dev/null
    ringwood cert issue --dir "$pki" --node api --host "$gateway,10.96.0.1" 2>/dev/null
    echo "$token,admin,admin,system:masters" >"$pki/tokens"
    kubectl config set-cluster test --server "https://$gateway:6443" --certificate-authority "$pki/ca.crt"
    kubectl config set-credentials admin --token "$token"
    kubectl config set-context test --cluster test --user admin
    kubectl config use-context test

    daemon etcd --data-dir "$work/etcd" --unsafe-no-fsync
    # From Kubernetes 1.35 on, pods get their machine's zone without the feature gate.
    daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$gateway" \
        --tls-cert-file "$pki/api.crt" --tls-private-key-file "$pki/api.key" --token-auth-file "$pki/tokens" \
        --authorization-mode RBAC --service-account-issuer "https://$gateway:6443" \
        --service-account-key-file "$pki/api.crt" --service-account-signing-key-file "$pki/api.key" \
        --service-cluster-ip-range 10.96.0.0/24 --kubelet-preferred-address-types InternalIP \
        --feature-gates PodTopologyLabelsAdmission=true
    eventually kubectl get --raw /readyz
    local common=(--kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0)
    daemon kube-controller-manager "${common[@]}" --root-ca-file "$pki/ca.crt" --node-monitor-grace-period 5m
    daemon kube-scheduler "${common[@]}"
    cat >"$work/Corefile" <<END
cluster.local {
    bind $name_server
    kubernetes {
        kubeconfig $KUBECONFIG test
        ttl 2
    }
}
. {
    bind $name_server
    template ANY ANY {
        rcode NXDOMAIN
    }
}
END
    daemon coredns -conf "$work/Corefile"
    printf 'search cluster.local\noptions ndots:5\n' >>/etc/resolv.conf
}

start_machine() {
    local name=machine-$1 disk
    ip netns add "$name"
    ip link add "$name" up master machines type veth peer eth0 netns "$name"
    ip -n "$name" address add "10.0.0.$1/24" dev eth0
    ip -n "$name" link set eth0 up
    ip -n "$name" route add default via "$gateway"
    ip route add "10.244.$1.0/24" via "10.0.0.$1"
    for other in "${machines[@]}"; do
        ((other == $1)) || ip -n "$name" route add "10.244.$other.0/24" via "10.0.0.$other"
    done
    nsenter "--net=/run/netns/$name" .ci/runtimes/isolate .ci/runtimes/machine "$1" "$name_server" >"$work/$name.log" 2>&1 &
    # A claim never gets a volume that another has used.
    for disk in "$name"-{1..6}; do
        mkdir -p "$work/disks/$disk"
        jq -n --arg disk "$disk" --arg path "$work/disks/$disk" --arg machine "$name" '{
            apiVersion: "v1", kind: "PersistentVolume", metadata: {name: $disk},
            spec: {capacity: {storage: "20Gi"}, accessModes: ["ReadWriteOnce"], storageClassName: "local", local: {path: $path},
                nodeAffinity: {required: {nodeSelectorTerms: [
                    {matchExpressions: [{key: "kubernetes.io/hostname", operator: "In", values: [$machine]}]}]}}}}'
    done | kubectl create -f -
}

start_kubernetes() {
    local it
    save_images
    start_control_plane
    kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
    kubectl create -f - <<'END'
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: local, annotations: { storageclass.kubernetes.io/is-default-class: "true" } }
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
    for it in "${machines[@]}"; do start_machine "$it"; done
    for it in "${machines[@]}"; do eventually kubectl wait --for condition=Ready "node/machine-$it"; done
}
