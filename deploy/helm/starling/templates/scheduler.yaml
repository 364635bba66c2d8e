apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "starling.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Schedulers have to find each other before one of them is ready.
  publishNotReadyAddresses: true
  selector: {{- include "starling.labels" . | nindent 4 }}
    app.kubernetes.io/component: scheduler
  ports: [{name: node, port: 8786}, {name: dashboard, port: 8787}]
---
{{- $present := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- if and $present (ne (int $present.spec.replicas) (int .Values.scheduler.replicas)) }}
{{- fail (printf "scheduler.replicas must stay %d, or the voters could lose their majority: install another release" (int $present.spec.replicas)) }}
{{- end }}
{{- if and $present (ne $present.spec.podManagementPolicy "Parallel") }}
{{- fail (printf "Kubernetes cannot change the pod management policy. Run this command, which keeps the pods and volumes, and upgrade again: kubectl --namespace %s delete statefulset %s --cascade=orphan" .Release.Namespace .Release.Name) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "starling.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.scheduler.replicas }}
  serviceName: {{ .Release.Name }}
  # No pod of a new cluster is ready before all have started, and a lost pod must not keep the others from returning.
  podManagementPolicy: Parallel
  # Nodes of distant releases refuse each other, so an upgrade restarts all pods together.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {{- include "starling.labels" . | nindent 6 }}
      app.kubernetes.io/component: scheduler
  template:
    metadata:
      labels: {{- include "starling.podLabels" . | nindent 8 }}
        app.kubernetes.io/component: scheduler
    spec:
      {{- include "starling.pod" . | nindent 6 }}
      nodeSelector: {{ toJson .Values.scheduler.nodeSelector }}
      tolerations: {{ toJson .Values.scheduler.tolerations }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "starling.labels" . | nindent 14 }}
              app.kubernetes.io/component: scheduler
      containers:
        - name: node
          {{- include "starling.container" . | nindent 10 }}
          args:
            - --role=scheduler
            - --data-dir=/var/lib/starling/data
            {{- if eq (int .Values.scheduler.replicas) 1 }}
            - --secret-file=/run/secrets/starling/secret
            {{- else }}
            # The pods found the cluster together. One that has lost its volume only joins.
            - --config=/etc/starling/node.toml
            - --bootstrap-together
            {{- end }}
          ports: [{name: node, containerPort: 8786}, {name: dashboard, containerPort: 8787}]
          readinessProbe:
            httpGet: {path: /ready, port: dashboard}
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /health, port: dashboard}
            timeoutSeconds: 5
            initialDelaySeconds: 60
            failureThreshold: 6
          resources: {{ toJson .Values.scheduler.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/starling}
            - {name: configuration, mountPath: /etc/starling, readOnly: true}
            - {name: secret, mountPath: /run/secrets/starling, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: configuration
          configMap: {name: {{ .Release.Name }}}
        - name: secret
          secret: {secretName: {{ include "starling.secretName" . }}, defaultMode: 0440}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.scheduler.storageClassName }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.scheduler.storage }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "starling.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "starling.labels" . | nindent 6 }}
      app.kubernetes.io/component: scheduler
