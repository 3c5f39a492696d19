# Three nodes in Kubernetes 1.31 or later. docs/operations/deploy.md has the steps. Set the image, the resources and the size of the volumes.
#
# Redis clients connect to ringkv-redis:6379. Sentinel clients name ringkv-1.ringkv, ringkv-2.ringkv and ringkv-3.ringkv, port 26379.
apiVersion: v1
kind: Service
metadata:
  name: ringkv
  labels: {app.kubernetes.io/name: ringkv}
spec:
  clusterIP: None
  # Nodes find each other by name, and none is ready before it has found another.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: ringkv}
  ports:
    - {name: native, port: 7400}
    - {name: redis, port: 7379}
    - {name: sentinel, port: 26379}
    - {name: admin, port: 7480}
---
# The nodes that are healthy. Each of them takes writes.
apiVersion: v1
kind: Service
metadata:
  name: ringkv-redis
spec:
  selector: {app.kubernetes.io/name: ringkv}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ringkv
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: ringkv}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringkv
spec:
  serviceName: ringkv
  replicas: 3
  # The first three pods found the cluster, as nodes 1 to 3.
  ordinals: {start: 1}
  podManagementPolicy: Parallel
  # During an upgrade, a node has this long to catch up before the next one stops.
  minReadySeconds: 30
  selector:
    matchLabels: {app.kubernetes.io/name: ringkv}
  template:
    metadata:
      labels: {app.kubernetes.io/name: ringkv}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        # This profile forbids io_uring, so the node runs on epoll.
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: ringkv}
      containers:
        - name: ringkv
          image: registry.example.com/ringkv:0.1.16
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            # A pod has its full name in /etc/hosts, so it finds its own address before DNS has it.
            - {name: DOMAIN, value: "ringkv.$(NAMESPACE).svc.cluster.local"}
            # For commands such as: kubectl exec ringkv-1 -- ringkv cluster status
            - {name: RINGKV_SECRET_FILE, value: /run/secrets/ringkv/secret}
          args:
            - --announce=$(POD).$(DOMAIN)
            # Once the cluster exists, a pod with an empty volume draws a new id and waits for `ringkv cluster join` or `replace`.
            - --standby
            # Leave this list as it is when you add pods.
            - --founders=1=ringkv-1.$(DOMAIN):7400,2=ringkv-2.$(DOMAIN):7400,3=ringkv-3.$(DOMAIN):7400
            - --secret-file=/run/secrets/ringkv/secret
            - --cluster-key=/run/secrets/ringkv/cluster-key
            - --sentinel-port=26379
            - --memory=75%
          ports:
            - {name: native, containerPort: 7400}
            - {name: redis, containerPort: 7379}
            - {name: sentinel, containerPort: 26379}
            - {name: admin, containerPort: 7480}
            - {name: gossip-tcp, containerPort: 7490}
            - {name: gossip-udp, containerPort: 7490, protocol: UDP}
          # The CPU limit sets the number of cores, which must be the same for all founders.
          resources:
            limits: {cpu: "2", memory: 4Gi}
          startupProbe:
            httpGet: {path: /alive, port: admin}
            periodSeconds: 2
            failureThreshold: 300
          # Not /health: without a majority all nodes fail it, and a restart does not help.
          livenessProbe:
            httpGet: {path: /alive, port: admin}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /health, port: admin}
            periodSeconds: 1
            failureThreshold: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /run/secrets/ringkv, readOnly: true}
      volumes:
        - name: secrets
          # 288 is 0440.
          secret: {secretName: ringkv, defaultMode: 288}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 50Gi}
