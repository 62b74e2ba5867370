# A three-node cluster with TLS. Docs/operations/CONTAINERS.md explains how to build the image,
# create the secrets, and run `kvctl init` once. Until then, the pods are live but not ready.
apiVersion: v1
kind: Service
metadata:
  name: roost
  namespace: roost
spec:
  clusterIP: None
  # Nodes must find each other before any of them can become ready.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: roost }
  ports:
    - { name: roost, port: 7401 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: roost
  namespace: roost
spec:
  serviceName: roost
  # Changing this number doesn't add or remove members. The guide has the steps for that.
  replicas: 3
  # No pod is ready without a quorum, so the pods must not wait for each other.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: { app.kubernetes.io/name: roost }
  template:
    metadata:
      labels: { app.kubernetes.io/name: roost }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A node may spend 25 seconds repairing damaged files before it stops.
      terminationGracePeriodSeconds: 40
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: roost }
      securityContext:
        runAsNonRoot: true
        runAsUser: 7401
        runAsGroup: 7401
        fsGroup: 7401
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: roost
          image: roost
          args: [--config, /etc/roost/roost.conf]
          # `kvctl member add` connects to the new nodes, which require TLS.
          env:
            - { name: ROOST_TLS_CA, value: /etc/roost/ca.pem }
            - { name: ROOST_TLS_CERTIFICATE, value: /etc/roost/node.pem }
            - { name: ROOST_TLS_KEY, value: /etc/roost/node.key }
          ports:
            - { name: roost, containerPort: 7401 }
          # These two paths need no client certificate or token.
          startupProbe:
            httpGet: { scheme: HTTPS, path: /livez, port: roost }
            periodSeconds: 2
            timeoutSeconds: 5
            # Allow 10 minutes to load a large data set.
            failureThreshold: 300
          livenessProbe:
            httpGet: { scheme: HTTPS, path: /livez, port: roost }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { scheme: HTTPS, path: /readyz, port: roost }
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            requests: { cpu: "1", memory: 2Gi }
            # The storage quota is derived from this limit: 720 MiB for 2Gi.
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: config, mountPath: /etc/roost, readOnly: true }
      volumes:
        - name: config
          # Mode 0440. A node refuses a world-readable key.
          secret: { secretName: roost, defaultMode: 288 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: roost
  namespace: roost
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: roost }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: roost-backups
  namespace: roost
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 100Gi }
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: roost-backup
  namespace: roost
spec:
  schedule: "0 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 3000
      template:
        metadata:
          labels: { app.kubernetes.io/name: roost-backup }
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 7401
            runAsGroup: 7401
            fsGroup: 7401
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: backup
              image: roost
              # The file names repeat, so this keeps the last 24 backups.
              command: [sh, -c, "exec kvctl backup create --timeout 1m /backups/$(date +%H).roost"]
              env:
                - name: ROOST_ENDPOINTS
                  value: roost-0.roost.roost.svc,roost-1.roost.roost.svc,roost-2.roost.roost.svc
                - { name: ROOST_TLS_CA, value: /etc/roost/ca.pem }
                - { name: ROOST_TLS_CERTIFICATE, value: /etc/roost/backup.pem }
                - { name: ROOST_TLS_KEY, value: /etc/roost/backup.key }
              resources:
                requests: { cpu: 250m, memory: 256Mi }
                # Verifying a backup loads its keys into memory.
                limits: { memory: 2Gi }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: backups, mountPath: /backups }
                - { name: certificate, mountPath: /etc/roost, readOnly: true }
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: roost-backups }
            - name: certificate
              secret: { secretName: roost-backup, defaultMode: 288 }
