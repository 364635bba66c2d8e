apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-worker
  labels: {{- include "starling.labels" . | nindent 4 }}
spec:
  {{- if not (kindIs "invalid" .Values.worker.replicas) }}
  replicas: {{ .Values.worker.replicas }}
  {{- end }}
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "starling.labels" . | nindent 6 }}
      app.kubernetes.io/component: worker
  template:
    metadata:
      labels: {{- include "starling.podLabels" . | nindent 8 }}
        app.kubernetes.io/component: worker
    spec:
      {{- include "starling.pod" . | nindent 6 }}
      {{- with .Values.worker.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      nodeSelector: {{ toJson .Values.worker.nodeSelector }}
      tolerations: {{ toJson .Values.worker.tolerations }}
      # A worker takes up to 60 s to finish tasks and to hand over their outputs.
      terminationGracePeriodSeconds: 90
      # Tasks can read the node's files. So only this container gets the cluster's secret, and leaves a ticket.
      initContainers:
        - name: ticket
          {{- include "starling.container" . | nindent 10 }}
          command: [sh, -ec, 'umask 077; starling ticket "$@" >/run/ticket/secret', "-"]
          args:
            - --role=worker
            - --expires=3650d
            - --secret-file=/run/secrets/starling/secret
            {{- range include "starling.schedulers" . | fromJsonArray }}
            - --address={{ . }}
            {{- end }}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 512Mi}
          volumeMounts:
            - {name: secret, mountPath: /run/secrets/starling, readOnly: true}
            - {name: ticket, mountPath: /run/ticket}
      containers:
        - name: node
          {{- include "starling.container" . | nindent 10 }}
          args:
            - --config=/etc/starling/node.toml
            - --role=worker
            - --threads={{ .Values.worker.threads }}
            - --memory-limit=0.9
            - --death-timeout=5min
            {{- range .Values.worker.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env: {{ toJson .Values.worker.env }}
          envFrom: {{ toJson .Values.worker.envFrom }}
          ports: [{name: node, containerPort: 8786}]
          readinessProbe:
            tcpSocket: {port: node}
          resources:
            requests: {cpu: {{ quote .Values.worker.threads }}, memory: {{ quote .Values.worker.memory }}}
            limits: {{ toJson (merge (dict "memory" .Values.worker.memory) .Values.worker.extraLimits) }}
          volumeMounts:
            - {name: configuration, mountPath: /etc/starling, readOnly: true}
            - {name: ticket, mountPath: /run/secrets/starling, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            {{- range .Values.worker.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: configuration
          configMap: {name: {{ .Release.Name }}}
        - name: secret
          secret: {secretName: {{ include "starling.secretName" . }}, defaultMode: 0440}
        - name: ticket
          emptyDir: {medium: Memory}
        - name: tmp
          emptyDir: {}
        {{- range .Values.worker.volumes }}
        - {{ toJson . }}
        {{- end }}
