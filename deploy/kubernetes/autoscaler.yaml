# Autoscaled workers for the cluster of starling.yaml:
#
#     kubectl apply -f deploy/kubernetes/autoscaler.yaml
#     kubectl scale deployment starling-worker --replicas 0
#
# Each worker is a bare pod, because a Deployment would choose which pod to remove. The autoscaler may create and
# delete any pod of its namespace, and such a pod can mount any Secret there. So give the cluster its own namespace.
# Replace both occurrences of `starling:0.6.0` with your image.
apiVersion: v1
kind: ConfigMap
metadata:
  name: starling-autoscaler
  labels: {app.kubernetes.io/name: starling}
data:
  pods.sh: |
    set -eu
    account=/var/run/secrets/kubernetes.io/serviceaccount
    host=$KUBERNETES_SERVICE_HOST
    case $host in *:*) host=[$host] ;; esac
    pods=https://$host:$KUBERNETES_SERVICE_PORT/api/v1/namespaces/$(cat $account/namespace)/pods

    # Prints the answer and its status. The token stays off the command line.
    request() {
      sed 's/^/Authorization: Bearer /' $account/token |
        curl -sS --max-time 60 --cacert $account/ca.crt --header @- --write-out '%{http_code}' "$@"
    }

    if [ "$1" = create ]; then
      pod=$(sed "s/group-name/$STARLING_GROUP/" "$(dirname "$0")/pod.yaml")
      answer=$(request --header 'Content-Type: application/yaml' --data-binary "$pod" "$pods")
    else
      answer=$(request --request DELETE "$pods/$STARLING_GROUP")
    fi
    case $1$answer in *20[012] | delete*404) ;; *) echo "$answer" >&2; exit 1 ;; esac
  pod.yaml: |
    apiVersion: v1
    kind: Pod
    metadata:
      name: group-name
      labels: {app.kubernetes.io/name: starling, app.kubernetes.io/component: elastic-worker}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 90
      securityContext:
        runAsNonRoot: true
        runAsUser: 8786
        runAsGroup: 8786
        fsGroup: 8786
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: node
          image: starling:0.6.0
          args: [--role, worker, --name, group-name, --threads, "2", --memory-limit, 6GiB, --config, /etc/starling/node.toml]
          ports: [{name: node, containerPort: 8786}]
          resources:
            requests: {cpu: "2", memory: 8Gi}
            limits: {memory: 8Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: configuration, mountPath: /etc/starling, readOnly: true}
            - {name: ticket, mountPath: /run/secrets/starling, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: configuration
          configMap: {name: starling}
        - name: ticket
          secret: {secretName: starling-worker, items: [{key: ticket, path: secret}], defaultMode: 0440}
        - name: tmp
          emptyDir: {}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: starling-autoscaler
  labels: {app.kubernetes.io/name: starling}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: starling-autoscaler
  labels: {app.kubernetes.io/name: starling}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [create, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: starling-autoscaler
  labels: {app.kubernetes.io/name: starling}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: starling-autoscaler}
subjects: [{kind: ServiceAccount, name: starling-autoscaler}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: starling-autoscaler
  labels: {app.kubernetes.io/name: starling}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: starling, app.kubernetes.io/component: autoscaler}
  template:
    metadata:
      labels: {app.kubernetes.io/name: starling, app.kubernetes.io/component: autoscaler}
    spec:
      serviceAccountName: starling-autoscaler
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 8786
        runAsGroup: 8786
        fsGroup: 8786
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: node
          image: starling:0.6.0
          args:
            - autoscale
            - --minimum=0
            - --maximum=10
            - --group-threads=2
            - --prefix=starling-elastic
            - --up=sh /etc/autoscaler/pods.sh create
            - --down=sh /etc/autoscaler/pods.sh delete
            - --config=/etc/starling/node.toml
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: autoscaler, mountPath: /etc/autoscaler, readOnly: true}
            - {name: configuration, mountPath: /etc/starling, readOnly: true}
            - {name: ticket, mountPath: /run/secrets/starling, readOnly: true}
      volumes:
        - name: autoscaler
          configMap: {name: starling-autoscaler}
        - name: configuration
          configMap: {name: starling}
        - name: ticket
          secret: {secretName: starling-client, items: [{key: ticket, path: secret}], defaultMode: 0440}
