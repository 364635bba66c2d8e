# Runs a script for Dask on the cluster of starling.yaml. `Client()` in the script connects to that cluster.
#
#     kubectl create configmap starling-script --from-file=main.py=script.py
#     kubectl create -f deploy/kubernetes/examples/job.yaml
#     kubectl logs --follow job/starling-script    # once its pod has started
#     kubectl delete job,configmap starling-script
#
# Replace `starling:0.6.0` with your image.
apiVersion: batch/v1
kind: Job
metadata:
  name: starling-script
spec:
  backoffLimit: 0
  template:
    metadata:
      # The network policy admits pods with this label.
      labels: {starling-client: "true"}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 8786
        runAsGroup: 8786
        fsGroup: 8786
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: script
          image: starling:0.6.0
          command: [python, -u, -m, starling, /script/main.py]
          env:
            - {name: DASK_SCHEDULER_ADDRESS, value: "tcp://starling:8786"}
            - name: STARLING_SECRET
              valueFrom:
                secretKeyRef: {name: starling-client, key: ticket}
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: script, mountPath: /script, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: script
          configMap: {name: starling-script}
        - name: tmp
          emptyDir: {}
