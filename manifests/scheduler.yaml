# For `rkube up --scheduler-config` and `rkube server --scheduler-config`: pods with `schedulerName: packed`
# are packed onto as few nodes as possible; all other pods are spread.
apiVersion: kubescheduler.config.k8s.io/v1
kind: KubeSchedulerConfiguration
profiles:
- schedulerName: default-scheduler
- schedulerName: packed
  pluginConfig:
  - name: NodeResourcesFit
    args:
      scoringStrategy:
        type: MostAllocated
        resources:
        - name: cpu
        - name: memory
