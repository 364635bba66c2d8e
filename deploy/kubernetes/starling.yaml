# A cluster of three schedulers and some workers, which survives the loss of one scheduler:
#
#     kubectl create secret generic starling --from-literal=secret="$(openssl rand -hex 32)"
#     kubectl apply -f deploy/kubernetes/starling.yaml
#     kubectl wait --for=jsonpath='{.status.readyReplicas}'=3 statefulset/starling --timeout=5m
#     deploy/kubernetes/issue-tickets
#     kubectl scale deployment starling-worker --replicas 3
#     kubectl exec starling-0 -- starling status --wait 3
#
# Replace `starling:0.6.0` with your image. Only the schedulers have the cluster's secret. Workers
# start once issue-tickets has stored their ticket.
apiVersion: v1
kind: ConfigMap
metadata:
  name: starling
  labels: {app.kubernetes.io/name: starling}
data:
  # Restarted pods get new addresses. Nodes resolve these names again whenever a scheduler is lost.
  node.toml: |
    join = ["starling-0.starling", "starling-1.starling", "starling-2.starling"]
    listen = [":8786"]
    secret-file = "/run/secrets/starling/secret"
    python = "/usr/local/bin/python3"
---
apiVersion: v1
kind: Service
metadata:
  name: starling
  labels: {app.kubernetes.io/name: starling}
spec:
  clusterIP: None
  # Schedulers have to find each other before one of them is ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: starling, app.kubernetes.io/component: scheduler}
  ports: [{name: node, port: 8786}, {name: dashboard, port: 8787}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: starling
  labels: {app.kubernetes.io/name: starling}
spec:
  replicas: 3
  serviceName: starling
  # No pod of a new cluster is ready before all have started, and a lost pod must not keep the others from returning.
  podManagementPolicy: Parallel
  # Nodes of distant releases refuse each other, so an upgrade restarts all pods together (docs/deployment.md).
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app.kubernetes.io/name: starling, app.kubernetes.io/component: scheduler}
  template:
    metadata:
      labels: {app.kubernetes.io/name: starling, app.kubernetes.io/component: scheduler}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 8786
        runAsGroup: 8786
        fsGroup: 8786
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: starling, app.kubernetes.io/component: scheduler}
      containers:
        - name: node
          image: starling:0.6.0
          command: [node, --config, /etc/starling/node.toml]
          # The three pods found the cluster together. One that has lost its volume only joins.
          args: [--role, scheduler, --bootstrap-together, --data-dir, /var/lib/starling/data]
          ports: [{name: node, containerPort: 8786}, {name: dashboard, containerPort: 8787}]
          readinessProbe:
            httpGet: {path: /ready, port: dashboard}
            timeoutSeconds: 5
          # Restarts a frozen scheduler, and one that has stopped voting after a disk error.
          livenessProbe:
            httpGet: {path: /health, port: dashboard}
            timeoutSeconds: 5
            initialDelaySeconds: 60
            failureThreshold: 6
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/starling}
            - {name: configuration, mountPath: /etc/starling, readOnly: true}
            - {name: secret, mountPath: /run/secrets/starling, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: configuration
          configMap: {name: starling}
        - name: secret
          secret: {secretName: starling, defaultMode: 0440}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: starling
  labels: {app.kubernetes.io/name: starling}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: starling, app.kubernetes.io/component: scheduler}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: starling-worker
  labels: {app.kubernetes.io/name: starling}
spec:
  # It has no `replicas`, so that an upgrade keeps the number that you or an autoscaler have set.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: starling, app.kubernetes.io/component: worker}
  template:
    metadata:
      labels: {app.kubernetes.io/name: starling, app.kubernetes.io/component: worker}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A worker takes up to 60 s to finish tasks and to hand over their outputs.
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
          # The process needs some headroom above --memory-limit. Keep --threads equal to the CPU request: without it, a
          # pod with no CPU limit takes a thread for each core of the host.
          args: [--role, worker, --threads, "2", --memory-limit, 6GiB, --config, /etc/starling/node.toml]
          ports: [{name: node, containerPort: 8786}]
          readinessProbe:
            tcpSocket: {port: node}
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
        # Tasks can read it, so it must not be the cluster's secret.
        - name: ticket
          secret: {secretName: starling-worker, items: [{key: ticket, path: secret}], defaultMode: 0440}
        - name: tmp
          emptyDir: {}
---
# Other pods reach the cluster if they have the label starling-client=true.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: starling
  labels: {app.kubernetes.io/name: starling}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: starling}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: starling}
        - podSelector:
            matchLabels: {starling-client: "true"}
      ports: [{port: 8786}]
---
# Pods reach /metrics and the dashboard if they or their namespace have the label starling-monitor=true. They also need
# the token in the Secret starling-monitor.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: starling-monitor
  labels: {app.kubernetes.io/name: starling}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: starling, app.kubernetes.io/component: scheduler}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {starling-monitor: "true"}
        - namespaceSelector:
            matchLabels: {starling-monitor: "true"}
      ports: [{port: 8787}]
