image:
  # The image of deploy/docker/Dockerfile, or one that is derived from it.
  repository: ""
  # The default is the chart's version.
  tag: ""
  # The names of Secrets.
  pullSecrets: []

# The name of a Secret with the cluster's secret under the key `secret`. Without it, the first installation makes one.
# Give it if you only render the chart, as Argo CD does, because each rendering would make another.
existingSecret: ""

# The user and group of all containers, such as the owner of mounted data. Kubernetes gives writable volumes of
# some types to that group, so mount shared data with readOnly, or name the group that it has.
userId: 8786
groupId: 8786
# Further labels of all pods.
podLabels: {}

scheduler:
  # 1, or 3 to survive the loss of one. It cannot change after the installation.
  replicas: 3
  storage: 10Gi
  storageClassName: ""
  resources:
    requests: {cpu: 500m, memory: 512Mi}
    limits: {memory: 4Gi}
  nodeSelector: {}
  tolerations: []

worker:
  # With null, an upgrade keeps the number that `kubectl scale` or an autoscaler has set.
  replicas: 3
  # The threads of each worker, which are also its CPU request.
  threads: 2
  # The memory of each pod, of which the node takes 90%.
  memory: 8Gi
  # Further limits, such as `nvidia.com/gpu: 1`.
  extraLimits: {}
  # Further options of the node, such as `--devices=auto`.
  extraArgs: []
  env: []
  envFrom: []
  # Further volumes and their mounts, as in a pod. The names configuration, secret, ticket and tmp are taken.
  volumes: []
  volumeMounts: []
  serviceAccountName: ""
  nodeSelector: {}
  tolerations: []

# Admits only pods with the label starling-client=true, and to the dashboard those with starling-monitor=true.
networkPolicy: true
