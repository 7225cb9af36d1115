// Generated from the protobuf files by `npm run generate`. Do not edit.

export interface RpcMethods {
  "Datasets/Add": { request: AddDatasetRequest; response: AddDatasetResponse };
  "Datasets/List": { request: ListDatasetsRequest; response: ListDatasetsResponse };
  "Datasets/Get": { request: GetDatasetRequest; response: Dataset };
  "Datasets/SetAlias": { request: SetDatasetAliasRequest; response: Dataset };
  "Datasets/Remove": { request: RemoveDatasetRequest; response: RemoveDatasetResponse };
  "Datasets/ListTriggers": { request: ListDataTriggersRequest; response: ListDataTriggersResponse };
  "Datasets/RemoveTrigger": { request: RemoveDataTriggerRequest; response: RemoveDataTriggerResponse };
  "Experiments/SearchRuns": { request: SearchRunsRequest; response: SearchRunsResponse };
  "Experiments/CompareRuns": { request: CompareRunsRequest; response: CompareRunsResponse };
  "Fleet/ListNodes": { request: ListNodesRequest; response: ListNodesResponse };
  "Fleet/GetNode": { request: GetNodeRequest; response: Node };
  "Fleet/SetEligibility": { request: SetEligibilityRequest; response: Node };
  "Fleet/TaintNode": { request: TaintNodeRequest; response: Node };
  "Fleet/LabelNode": { request: LabelNodeRequest; response: Node };
  "Fleet/ListMaintenance": { request: ListMaintenanceRequest; response: ListMaintenanceResponse };
  "Fleet/PlanMaintenance": { request: PlanMaintenanceRequest; response: Maintenance };
  "Fleet/CancelMaintenance": { request: CancelMaintenanceRequest; response: CancelMaintenanceResponse };
  "Fleet/CreateToken": { request: CreateTokenRequest; response: CreateTokenResponse };
  "Fleet/CreateMlflowToken": { request: CreateMlflowTokenRequest; response: CreateTokenResponse };
  "Fleet/ListTokens": { request: ListTokensRequest; response: ListTokensResponse };
  "Fleet/RevokeToken": { request: RevokeTokenRequest; response: RevokeTokenResponse };
  "Fleet/ListUsers": { request: ListUsersRequest; response: ListUsersResponse };
  "Fleet/SetUser": { request: SetUserRequest; response: User };
  "Fleet/RemoveUser": { request: RemoveUserRequest; response: RemoveUserResponse };
  "Fleet/Audit": { request: AuditRequest; response: { items: AuditEntry[] } };
  "Fleet/ListProjects": { request: ListProjectsRequest; response: ListProjectsResponse };
  "Fleet/ListDependents": { request: ListDependentsRequest; response: ListDependentsResponse };
  "Fleet/ListSecrets": { request: ListSecretsRequest; response: ListSecretsResponse };
  "Fleet/SetSecret": { request: SetSecretRequest; response: SecretInfo };
  "Fleet/RemoveSecret": { request: RemoveSecretRequest; response: RemoveSecretResponse };
  "Fleet/RotateSealingKey": { request: RotateSealingKeyRequest; response: RotateSealingKeyResponse };
  "Fleet/ListQuotas": { request: ListQuotasRequest; response: ListQuotasResponse };
  "Fleet/SetQuota": { request: SetQuotaRequest; response: Quota };
  "Fleet/GetQueue": { request: QueueRequest; response: QueueResponse };
  "Fleet/GetUsage": { request: UsageRequest; response: UsageResponse };
  "Fleet/RemoveNode": { request: RemoveNodeRequest; response: RemoveNodeResponse };
  "Fleet/ReportPool": { request: ReportPoolRequest; response: ReportPoolResponse };
  "Fleet/ChangePool": { request: ChangePoolRequest; response: ChangePoolResponse };
  "Fleet/StopOrphan": { request: StopOrphanRequest; response: Node };
  "Fleet/ListCertificates": { request: ListCertificatesRequest; response: ListCertificatesResponse };
  "Fleet/RotateCertificate": { request: RotateCertificateRequest; response: RotateCertificateResponse };
  "Fleet/RotateAuthority": { request: RotateAuthorityRequest; response: RotateAuthorityResponse };
  "Fleet/CheckNode": { request: CheckNodeRequest; response: CheckNodeResponse };
  "Fleet/NodeCache": { request: NodeCacheRequest; response: NodeCacheResponse };
  "Fleet/UpgradeNodes": { request: UpgradeNodesRequest; response: NodesUpgrade };
  "Fleet/GetUpgrade": { request: GetUpgradeRequest; response: NodesUpgrade };
  "Fleet/SteerUpgrade": { request: SteerUpgradeRequest; response: NodesUpgrade };
  "Fleet/Status": { request: StatusRequest; response: StatusResponse };
  "Fleet/CreateLoginCode": { request: CreateLoginCodeRequest; response: CreateLoginCodeResponse };
  "Fleet/GetSso": { request: GetSsoRequest; response: Sso };
  "Fleet/SetSso": { request: SetSsoRequest; response: Sso };
  "Fleet/MapSsoGroup": { request: MapSsoGroupRequest; response: Sso };
  "Fleet/RemoveSso": { request: RemoveSsoRequest; response: Sso };
  "Fleet/BeginLogin": { request: BeginLoginRequest; response: BeginLoginResponse };
  "Fleet/FinishLogin": { request: FinishLoginRequest; response: FinishLoginResponse };
  "Fleet/MoveBlobs": { request: MoveBlobsRequest; response: { items: MoveBlobsResponse[] } };
  "Fleet/AddPeer": { request: AddPeerRequest; response: AddPeerResponse };
  "Fleet/ReplacePeer": { request: ReplacePeerRequest; response: AddPeerResponse };
  "Fleet/RemovePeer": { request: RemovePeerRequest; response: StatusResponse };
  "Fleet/TransferLeader": { request: TransferLeaderRequest; response: StatusResponse };
  "Fleet/Finalize": { request: FinalizeRequest; response: StatusResponse };
  "Fleet/Backup": { request: BackupRequest; response: { items: BackupChunk[] } };
  "Fleet/ListBackups": { request: ListBackupsRequest; response: ListBackupsResponse };
  "Fleet/ScheduleBackups": { request: ScheduleBackupsRequest; response: BackupSchedule };
  "Models/ListModels": { request: ListModelsRequest; response: ListModelsResponse };
  "Models/GetModel": { request: GetModelRequest; response: Model };
  "Models/SetAlias": { request: SetAliasRequest; response: Model };
  "Models/AddModel": { request: AddModelRequest; response: AddModelResponse };
  "Models/UpdateModel": { request: UpdateModelRequest; response: ModelVersion };
  "Models/RemoveModel": { request: RemoveModelRequest; response: RemoveModelResponse };
  "Models/GetGate": { request: GetGateRequest; response: GateView };
  "Models/DecideGate": { request: DecideGateRequest; response: GateView };
  "Models/OverrideGate": { request: OverrideGateRequest; response: GateView };
  "Models/ListDeployments": { request: ListDeploymentsRequest; response: ListDeploymentsResponse };
  "Models/GetDeployment": { request: GetDeploymentRequest; response: Deployment };
  "Models/ListReleases": { request: ListReleasesRequest; response: ListReleasesResponse };
  "Models/Rollback": { request: RollbackRequest; response: Deployment };
  "Models/RollbackModel": { request: RollbackModelRequest; response: Pins };
  "Models/ListPins": { request: ListPinsRequest; response: Pins };
  "Models/Pin": { request: PinRequest; response: Pins };
  "Models/Unpin": { request: UnpinRequest; response: Pins };
  "Models/RemoveDeployment": { request: RemoveDeploymentRequest; response: RemoveDeploymentResponse };
  "Models/ControlRollout": { request: ControlRolloutRequest; response: Deployment };
  "Models/ScaleDeployment": { request: ScaleDeploymentRequest; response: Deployment };
  "Models/RestartDeployment": { request: RestartDeploymentRequest; response: Deployment };
  "Models/GetDeploymentTraffic": { request: GetDeploymentRequest; response: DeploymentTraffic };
  "Models/ListApiKeys": { request: ApiKeysRequest; response: ApiKeys };
  "Models/AddApiKey": { request: AddApiKeyRequest; response: ApiKeys };
  "Models/RemoveApiKey": { request: RemoveApiKeyRequest; response: ApiKeys };
  "Models/RequireApiKeys": { request: RequireApiKeysRequest; response: ApiKeys };
  "Models/DisableApiKeys": { request: ApiKeysRequest; response: ApiKeys };
  "Pipelines/List": { request: ListPipelinesRequest; response: ListPipelinesResponse };
  "Pipelines/GetParameters": { request: GetParametersRequest; response: GetParametersResponse };
  "Pipelines/Start": { request: StartRunRequest; response: SubmitResponse };
  "Pipelines/Repeat": { request: RepeatRunRequest; response: SubmitResponse };
  "Provenance/Trace": { request: TraceRequest; response: LineageGraph };
  "Provenance/Reproduce": { request: ReproduceRequest; response: ReproduceResponse };
  "Provenance/CompareReproduction": { request: CompareReproductionRequest; response: ReproductionReport };
  "Repositories/AddRepository": { request: SetRepositoryRequest; response: Repository };
  "Repositories/UpdateRepository": { request: SetRepositoryRequest; response: Repository };
  "Repositories/ListRepositories": { request: ListRepositoriesRequest; response: ListRepositoriesResponse };
  "Repositories/GetRepository": { request: RepositoryRequest; response: Repository };
  "Repositories/PollRepository": { request: RepositoryRequest; response: Repository };
  "Repositories/PauseRepository": { request: PauseRepositoryRequest; response: Repository };
  "Repositories/RemoveRepository": { request: RepositoryRequest; response: RemoveRepositoryResponse };
  "Repositories/ApproveRun": { request: ApproveRunRequest; response: ApproveRunResponse };
  "Runs/Submit": { request: SubmitRequest; response: SubmitResponse };
  "Runs/Plan": { request: SubmitRequest; response: PlanResponse };
  "Runs/Get": { request: GetRunRequest; response: Run };
  "Runs/List": { request: ListRunsRequest; response: ListRunsResponse };
  "Runs/Cancel": { request: CancelRequest; response: CancelResponse };
  "Runs/Retry": { request: RetryRequest; response: RetryResponse };
  "Runs/DecideStage": { request: DecideStageRequest; response: StageApproval };
  "Runs/Label": { request: LabelRunRequest; response: LabelRunResponse };
  "Runs/Delete": { request: DeleteRequest; response: DeleteResponse };
  "Runs/Why": { request: WhyRequest; response: WhyResponse };
  "Runs/Lineage": { request: LineageRequest; response: LineageResponse };
  "Runs/Events": { request: EventsRequest; response: { items: Event[] } };
  "Runs/Logs": { request: LogsRequest; response: { items: LogRecord[] } };
  "Runs/Metrics": { request: MetricsRequest; response: MetricsResponse };
  "Sweeps/GetSweep": { request: GetSweepRequest; response: Sweep };
  "Sweeps/ExtendSweep": { request: ExtendSweepRequest; response: ExtendSweepResponse };
  "Sweeps/StopSweep": { request: StopSweepRequest; response: StopSweepResponse };
}

export interface AddApiKeyRequest {
  project: string;
  deployment: string;
  name: string;
  digest: string;
  rate?: RateLimit;
  before_deploy: boolean;
  project_wide: boolean;
}

export interface AddDatasetRequest {
  project: string;
  name: string;
  root: string;
  in_place: string;
  message: string;
  check_only: boolean;
  base_version?: number;
}

export interface AddDatasetResponse {
  version?: DatasetVersion;
  existed: boolean;
  triggered: string[];
  checks_base_version: boolean;
}

export interface AddModelRequest {
  project: string;
  name: string;
  root: string;
  source: string;
  description: string;
  tags: Record<string, string>;
  alias: string;
  check_only: boolean;
}

export interface AddModelResponse {
  version?: ModelVersion;
  existed: boolean;
}

export interface AddPeerRequest {
  host: string;
  two: boolean;
}

export interface AddPeerResponse {
  token: string;
  id: string;
  expires_ms: number;
  addresses: string[];
  blobs: string;
  dir: string;
  peer: string;
  host: string;
}

export interface AgentProgram {
  platform: string;
  root: string;
  bytes: number;
}

export interface Alias {
  name: string;
  version: number;
  protected: boolean;
  moved_ms: number;
  revision: number;
  pending: boolean;
  owner: string;
  live_undeployed: boolean;
  rollback_version: number;
}

export interface ApiKey {
  name: string;
  rate?: RateLimit;
  principal: string;
  created_ms: number;
}

export interface ApiKeys {
  index: number;
  items: ApiKey[];
  required: boolean;
  gateways_keeping_keys: string[];
  project_keys: ApiKey[];
  open_deployments: string[];
  is_public: boolean;
}

export interface ApiKeysRequest {
  project: string;
  deployment: string;
}

export interface ApproveRunRequest {
  project: string;
  run: string;
}

export interface ApproveRunResponse {
  run: string;
  commit: string;
  approved: string;
  pending_gates: string[];
}

export interface Attempt {
  key: string;
  state: string;
  outcome: string;
  reason: string;
  workers: Worker[];
  placed_ms: number;
  started_ms: number;
  ended_ms: number;
  released: boolean;
  from?: Checkpoint;
  saved?: Checkpoint;
  lost_ms?: number;
}

export interface AuditEntry {
  at_ms: number;
  user: string;
  token: string;
  address: string;
  call: string;
  project: string;
  subject: string;
  result: string;
  message: string;
  request: string;
  times: number;
  peer: string;
  missing: boolean;
}

export interface AuditRequest {
  since_ms: number;
  user: string;
  call: string;
  result: string;
  limit: number;
  group: boolean;
  in_project: string;
  subject: string;
  until_ms: number;
  address: string;
}

export interface Autoscaling {
  min: number;
  max: number;
  target_concurrency: number;
  replicas: number;
}

export interface AwaitedPeer {
  host: string;
  until_ms: number;
  replaces: string;
}

export interface AwaitedWorker {
  key: string;
  why: string;
}

export interface BackupChunk {
  data: string;
  blobs_kept_until_ms: number;
  blobs_not_kept: string;
}

export interface BackupFile {
  file: string;
  bytes: number;
  saved_ms: number;
  index: number;
  generation: number;
  runs: number;
  trouble: string;
}

export interface BackupRequest {
}

export interface BackupSchedule {
  every_ms?: number;
  keep: number;
  saved_ms: number;
  trouble: string;
}

export interface BeginLoginRequest {
  challenge: string;
}

export interface BeginLoginResponse {
  url: string;
}

export interface BestSoFar {
  task: string;
  value: number;
  at_ms: number;
  trials: number;
}

export interface BestTrial {
  task: string;
  value: number;
  params: Record<string, string>;
  trial_value: number;
  confirmed?: ConfirmedScore;
}

export interface BlockedTrigger {
  message: string;
  commit: string;
  since_ms: number;
  affects_releases: boolean;
}

export interface CacheItem {
  kind: string;
  name: string;
  bytes: number;
  count: number;
  used_ms: number;
  held_by: string;
  pruned_bytes: number;
  trouble: string;
}

export interface CachePrune {
  unused_ms?: number;
  keep_bytes?: number;
  dry_run: boolean;
}

export interface CancelMaintenanceRequest {
  number: number;
}

export interface CancelMaintenanceResponse {
}

export interface CancelRequest {
  project: string;
  run: string;
  reason: string;
}

export interface CancelResponse {
  stopped: number;
  notes: string[];
}

export interface CaptureStatus {
  dataset: string;
  sample: number;
  every_ms: number;
  keep_ms: number;
  key: string;
  drop: string[];
  keep_for_models: boolean;
  version: number;
  rows: number;
  labelled_rows: number;
  oldest_row_ms: number;
  newest_row_ms: number;
  pending_records: number;
  pending_bytes: number;
  skipped: Record<string, number>;
  problem: string;
  warnings: string[];
  labels_sent_ms: number;
  label_within_ms: number;
  file_sample: number;
  file_bytes_max: number;
}

export interface CapturedRows {
  rows: number;
  labelled_rows: number;
  oldest_row_ms: number;
  newest_row_ms: number;
}

export interface Certificate {
  kind: string;
  name: string;
  fingerprint: string;
  until_ms: number;
  authority: string;
  peer: string;
  trouble: string;
}

export interface ChangePoolRequest {
  token?: PoolToken;
  enrol: string[];
  remove: string[];
  idle_s: number;
}

export interface ChangePoolResponse {
  join_tokens: string[];
  removed: string[];
}

export interface CheckNodeRequest {
  name: string;
}

export interface CheckNodeResponse {
  items: HostCheck[];
}

export interface Checkpoint {
  attempt: string;
  step: string;
  saved_ms: number;
}

export interface CodeFile {
  path: string;
  executable: boolean;
  chunks: string[];
}

export interface CommitLog {
  commits: LoggedCommit[];
  shallow: boolean;
}

export interface CompareReproductionRequest {
  project: string;
  run: string;
}

export interface CompareRunsRequest {
  project: string;
  targets: string[];
  names: string[];
  points_max: number;
  summary_only: boolean;
  from_step?: number;
  to_step?: number;
  changes: boolean;
  diffs: boolean;
  whole: boolean;
  skip_unknown: boolean;
}

export interface CompareRunsResponse {
  items: ComparedRun[];
}

export interface ComparedMetric {
  name: string;
  original?: number;
  value?: number;
}

export interface ComparedOutput {
  name: string;
  verdict: string;
  original_root: string;
  root: string;
  is_version: boolean;
  changed_files: string[];
  changed_files_total: number;
}

export interface ComparedRun {
  summary?: ExperimentRun;
  curves: MetricCurve[];
  gpu_curves: MetricCurve[];
  notes: string[];
  mlflow_runs: ExperimentRun[];
  changes?: RunChanges;
  unknown?: string;
}

export interface ConfirmedScore {
  value: number;
  low?: number;
  high?: number;
  runs: number;
}

export interface ControlRolloutRequest {
  project: string;
  deployment: string;
  action: string;
  reason: string;
  revision: number;
  step: number;
  model_version: number;
}

export interface CreateLoginCodeRequest {
}

export interface CreateLoginCodeResponse {
  code: string;
  ttl_ms: number;
  page: string;
}

export interface CreateMlflowTokenRequest {
  project: string;
  ttl_ms: number;
}

export interface CreateTokenRequest {
  kind: string;
  name: string;
  ttl_ms: number;
  project: string;
  role: string;
  binding?: NodeBinding;
}

export interface CreateTokenResponse {
  token: string;
  id: string;
  expires_ms: number;
}

export interface DataFiring {
  cause: string;
  state: string;
  run: string;
  reason: string;
  at_ms: number;
}

export interface DataInput {
  stage: string;
  name: string;
  source: string;
  root: string;
}

export interface DataTrigger {
  pipeline: string;
  watched: string[];
  repository: string;
  file: string;
  run: string;
  principal: string;
  firings: DataFiring[];
  problem: string;
}

export interface Dataset {
  project: string;
  name: string;
  versions: DatasetVersion[];
  aliases: DatasetAlias[];
  versions_total: number;
  latest: number;
  next_before: number;
  triggers: string[];
  captured_from: string;
  is_recording: boolean;
  expiry?: DatasetExpiry;
}

export interface DatasetAlias {
  name: string;
  version: number;
  moved_ms: number;
  principal: string;
}

export interface DatasetExpiry {
  keep_ms: number;
  expired: number[];
  postponed: PostponedExpiry[];
}

export interface DatasetVersion {
  version: number;
  root: string;
  in_place: string;
  bytes: number;
  files: number;
  message: string;
  created_ms: number;
  principal: string;
  run: string;
  task: string;
  made_from: string[];
  outdated: boolean;
  captured?: CapturedRows;
}

export interface DecideGateRequest {
  project: string;
  target: string;
  approve: boolean;
  reason: string;
}

export interface DecideStageRequest {
  project: string;
  run: string;
  stage: string;
  approve: boolean;
  reason: string;
}

export interface DeleteRequest {
  project: string;
  run: string;
}

export interface DeleteResponse {
}

export interface Dependent {
  project: string;
  subject: string;
  effect: string;
  remedy: string;
}

export interface Deployment {
  project: string;
  name: string;
  model: string;
  alias: string;
  state: string;
  serving_revision: number;
  revisions: Revision[];
  addresses: string[];
  rollout?: Rollout;
  protocol: string;
  hosts: string[];
  requires_key: boolean;
  key_requirement: string;
  waiting_release?: WaitingRelease;
  warnings: string[];
  rolling_back_from: number;
  health: string;
  health_reason: string;
  status: string;
  status_notes: string[];
  published: boolean;
  project_key_names: string[];
  gateways_keeping_keys: string[];
  pins: ReleasePin[];
  still_serving: string[];
  hotfix_advice: string;
  capture?: CaptureStatus;
  required_approval: string;
  production_differences: string[];
  tier: string;
  stopped_release?: Finding;
  summary: string;
  findings: Finding[];
  rollback?: RollbackPreview;
  metrics: ReleaseMetric[];
  unserved_alias?: Finding;
  live?: LiveReport;
}

export interface DeploymentEndpoint {
  deployment: string;
  addresses: string[];
  requires_key: boolean;
  lacks_key: boolean;
}

export interface DeploymentTraffic {
  period_ms: number;
  samples: TrafficSample[];
}

export interface Device {
  index: number;
  uuid: string;
  model: string;
  memory_bytes: number;
  simulated: boolean;
  health: string;
  held_by: string;
  last?: DeviceSample;
  busy: string;
  warning: string;
  driver: string;
  cuda: string;
  pci: string;
  numa_node?: number;
  nvlink_peers: string[];
  slice_of: string;
  processes: DeviceProcess[];
  compute_capability: string;
  check?: DeviceCheck;
  sign: string;
  vbios: string;
  divided: boolean;
  topology: Record<string, string>;
  shares: DeviceShare[];
}

export interface DeviceCheck {
  at_ms: number;
  passed?: boolean;
  found: string;
  copied_bytes_per_second?: number;
}

export interface DeviceProcess {
  pid: number;
  memory_bytes?: number;
}

export interface DeviceSample {
  at_ms: number;
  utilization_ratio?: number;
  memory_used_bytes?: number;
  temperature_celsius?: number;
  power_watts?: number;
  energy_joules?: number;
  sm_clock_mhz?: number;
  memory_clock_mhz?: number;
  slowed?: string;
  pcie_sent_bytes?: number;
  pcie_received_bytes?: number;
  nvlinks?: number;
  ecc_corrected?: number;
  ecc_uncorrected?: number;
  rows_remapped?: number;
  remap_pending?: boolean;
  remap_failed?: boolean;
  last_xid?: number;
  xids: Record<string, number>;
  power_limit_watts?: number;
  memory_celsius?: number;
  memory_busy_ratio?: number;
  encoder_ratio?: number;
  decoder_ratio?: number;
  memory_reserved_bytes?: number;
  pcie_replays?: number;
  nvlink_sent_bytes?: number;
  nvlink_received_bytes?: number;
  nvlink_errors?: number;
  ecc_corrected_ever?: number;
  ecc_uncorrected_ever?: number;
  rows_remapped_uncorrected?: number;
}

export interface DeviceSeries {
  node: string;
  device: string;
  samples: DeviceSample[];
}

export interface DeviceShare {
  worker: string;
  thousandths: number;
  memory_bytes: number;
  memory_used_bytes?: number;
}

export interface DeviceUse {
  worker: string;
  node: string;
  device: string;
  time_ms: number;
  utilization_ratio?: number;
  utilization_parts: number[];
  memory_peak_bytes?: number;
  energy_joules?: number;
  slowed_ms?: number;
  unread_ms: number;
  share_thousandths?: number;
}

export interface DiskRoom {
  state: string;
  free_bytes: number;
  rebuilt_ms: number;
  bucket: string;
  trouble: string;
}

export interface DownloadProgress {
  done_bytes: number;
  total_bytes: number;
  bytes_per_second?: number;
  remaining_ms?: number;
}

export interface EndingCertificate {
  kind: string;
  name: string;
  until_ms: number;
  remedy: string;
}

export interface Event {
  index: number;
  n: number;
  at_ms: number;
  project: string;
  kind: string;
  subject: string;
  message: string;
  attributes: Record<string, string>;
  bookmark: boolean;
}

export interface EventsRequest {
  project: string;
  from_index: number;
  from_n: number;
  follow: boolean;
  subject: string;
  limit: number;
  search: string;
}

export interface ExperimentRun {
  target: string;
  label: string;
  state: string;
  created_ms: number;
  ended_ms: number;
  params: Record<string, string>;
  metrics: Record<string, number>;
  run?: Run;
  mlflow?: MlflowRunInfo;
  columns: Record<string, string>;
  title: string;
  shard_target?: string;
}

export interface ExtendSweepRequest {
  project: string;
  run: string;
  stage: string;
  trials: number;
  gpu_ms: number;
}

export interface ExtendSweepResponse {
  sweep: string;
  progress?: SweepProgress;
}

export interface FairShare {
  project: string;
  user: string;
  weight: number;
  gpu?: ResourceShare;
  cpu?: ResourceShare;
  hidden: boolean;
}

export interface FeedbackDifference {
  old_revision: number;
  samples: number;
  old_samples: number;
  mean: number;
  old_mean: number;
  difference: number;
  low?: number;
  high?: number;
  level: number;
}

export interface FileChange {
  path: string;
  change: string;
  diff: string;
  diff_note: string;
}

export interface FinalizeRequest {
  oldest_agent?: string;
}

export interface Finding {
  level: string;
  text: string;
  remedy: string;
}

export interface FinishLoginRequest {
  code: string;
  verifier: string;
}

export interface FinishLoginResponse {
  token: string;
  expires_ms: number;
}

export interface FirstFailure {
  worker: string;
  node: string;
  rank?: number;
  lines: string[];
}

export interface GateDifference {
  label: string;
  text: string;
  is_unchanged: boolean;
}

export interface GateOverride {
  principal: string;
  reason: string;
}

export interface GateResult {
  stage: string;
  verdict: string;
  decision: string;
  record: string;
  metric?: GatedMetric;
}

export interface GateView {
  task: string;
  verdict: string;
  decision: string;
  record: string;
  record_json: string;
  text: string;
  markdown: string;
  approver: string;
  reason: string;
  no_promote: string;
  experiment: string;
  objections: string[];
  not_promoted: string;
  overridden?: GateOverride;
  override_command: string;
  differences: GateDifference[];
  warnings: string[];
  notes: string[];
  sentence: string;
  reason_kind: string;
  condition_remarks: Record<string, string>;
  approval_effect: string;
}

export interface GatedMetric {
  name: string;
  value: number;
  champion?: number;
  is_share: boolean;
}

export interface GetDatasetRequest {
  project: string;
  name: string;
  selector: string;
  before: number;
  limit: number;
}

export interface GetDeploymentRequest {
  project: string;
  name: string;
  rollback_targets: number[];
}

export interface GetGateRequest {
  project: string;
  target: string;
}

export interface GetModelRequest {
  project: string;
  name: string;
  selector: string;
  before: number;
}

export interface GetNodeRequest {
  name: string;
}

export interface GetParametersRequest {
  project: string;
  repository: string;
  file: string;
  ref: string;
  run: string;
}

export interface GetParametersResponse {
  pipeline: string;
  commit: string;
  parameters: Parameter[];
  no_promote: string;
}

export interface GetRunRequest {
  project: string;
  run: string;
}

export interface GetSsoRequest {
}

export interface GetSweepRequest {
  project: string;
  run: string;
  stage: string;
}

export interface GetUpgradeRequest {
}

export interface Git {
  commit: string;
  branch: string;
  author: string;
  subject: string;
  dirty: boolean;
  remote: string;
  tag: string;
}

export interface Grant {
  project: string;
  role: string;
}

export interface Hang {
  attempt: string;
  state: string;
  detected_ms: number;
  summary: string;
  stacks: StackGroup[];
  note: string;
}

export interface HostCheck {
  name: string;
  state: string;
  found: string;
  remedy: string;
}

export interface InputChange {
  stage: string;
  name: string;
  before: string;
  after: string;
}

export interface KeptFiles {
  kind: string;
  name: string;
  attempt: string;
  rank: number;
  root: string;
  bytes: number;
  files: number;
  saved_ms: number;
  expired?: string;
  note: string;
}

export interface LabelNodeRequest {
  name: string;
  add: string[];
  remove: string[];
}

export interface LabelRunRequest {
  project: string;
  run: string;
  title?: string;
  tags: Record<string, string>;
  remove_tags: string[];
  check_only: boolean;
}

export interface LabelRunResponse {
  title: string;
  tags: Record<string, string>;
}

export interface LineageGraph {
  subject?: LineageNode;
  upstream: LineageNode[];
  downstream: LineageNode[];
  truncated: boolean;
  unrecorded_versions: number;
  judged_on: LineageNode[];
  judged: LineageNode[];
  unrecorded_judgements: number;
  read_by: LineageReader[];
  read_by_total: number;
}

export interface LineageNode {
  id: string;
  kind: string;
  name: string;
  version: number;
  aliases: string[];
  state: string;
  run: string;
  commit: string;
  principal: string;
  source: string;
  pin: string;
  made_from: string[];
  unrecorded: boolean;
  judged_on: string[];
  removal?: LineageRemoval;
  captured_from: string;
}

export interface LineageReader {
  run: string;
  stages: string[];
  created_ms: number;
}

export interface LineageRemoval {
  principal: string;
  at_ms: number;
  erased: boolean;
}

export interface LineageRequest {
  project: string;
  model: string;
  selector: string;
}

export interface LineageResponse {
  model: string;
  version: number;
  aliases: string[];
  run: string;
  git?: Git;
  principal: string;
  code_root: string;
  data: DataInput[];
  evaluation_root: string;
  evaluation_rows: number;
  gate_task: string;
  gate_record: string;
  gate_json: string;
  approver: string;
  events: Event[];
  status: string;
  params: Record<string, string>;
  still_serving: string[];
  gate_sentence: string;
  standing: string;
}

export interface ListBackupsRequest {
}

export interface ListBackupsResponse {
  index: number;
  items: BackupFile[];
  schedule?: BackupSchedule;
}

export interface ListCertificatesRequest {
}

export interface ListCertificatesResponse {
  index: number;
  items: Certificate[];
}

export interface ListDataTriggersRequest {
  project: string;
}

export interface ListDataTriggersResponse {
  index: number;
  items: DataTrigger[];
}

export interface ListDatasetsRequest {
  project: string;
}

export interface ListDatasetsResponse {
  index: number;
  items: Dataset[];
}

export interface ListDependentsRequest {
  project: string;
  secret: string;
  user: string;
  is_removal: boolean;
}

export interface ListDependentsResponse {
  items: Dependent[];
}

export interface ListDeploymentsRequest {
  project: string;
}

export interface ListDeploymentsResponse {
  index: number;
  items: Deployment[];
}

export interface ListMaintenanceRequest {
}

export interface ListMaintenanceResponse {
  index: number;
  items: Maintenance[];
}

export interface ListModelsRequest {
  project: string;
}

export interface ListModelsResponse {
  index: number;
  items: Model[];
}

export interface ListNodesRequest {
}

export interface ListNodesResponse {
  index: number;
  items: Node[];
}

export interface ListPinsRequest {
  project: string;
}

export interface ListPipelinesRequest {
  project: string;
}

export interface ListPipelinesResponse {
  index: number;
  items: PipelineSummary[];
  repositories: Repository[];
  notes: string[];
}

export interface ListProjectsRequest {
}

export interface ListProjectsResponse {
  names: string[];
}

export interface ListQuotasRequest {
}

export interface ListQuotasResponse {
  index: number;
  items: Quota[];
}

export interface ListReleasesRequest {
  project: string;
  name: string;
  kind: string;
  limit: number;
}

export interface ListReleasesResponse {
  index: number;
  items: Release[];
  total: number;
  production_differences: string[];
}

export interface ListRepositoriesRequest {
  project: string;
}

export interface ListRepositoriesResponse {
  index: number;
  items: Repository[];
}

export interface ListRunsRequest {
  project: string;
  all: boolean;
  limit: number;
  page_token: string;
}

export interface ListRunsResponse {
  index: number;
  items: Run[];
  next_page_token: string;
}

export interface ListSecretsRequest {
  project: string;
}

export interface ListSecretsResponse {
  index: number;
  items: SecretInfo[];
}

export interface ListTokensRequest {
  project: string;
}

export interface ListTokensResponse {
  index: number;
  items: TokenInfo[];
  only_own_mlflow_tokens: boolean;
}

export interface ListUsersRequest {
  project: string;
}

export interface ListUsersResponse {
  index: number;
  items: User[];
}

export interface LiveDrift {
  unavailable_reason: string;
  reference: string;
  comparison_json: string;
  has_drifted: boolean;
  detail: string;
}

export interface LiveEstimate {
  value: number;
  low?: number;
  high?: number;
  examples: number;
}

export interface LiveMetric {
  name: string;
  lower_is_better: boolean;
  is_share: boolean;
  unavailable_reason: string;
  at_promotion?: LiveEstimate;
  recent?: LiveEstimate;
  series: LivePeriod[];
  margin: number;
  has_fallen: boolean;
  detail: string;
  has_replaced_fall: boolean;
}

export interface LivePeriod {
  start_ms: number;
  end_ms: number;
  rows: number;
  labelled_rows: number;
  estimate?: LiveEstimate;
  models: string[];
}

export interface LiveQuality {
  unavailable_reason: string;
  rows: number;
  labelled_rows: number;
  level: number;
  metrics: LiveMetric[];
  replaced_models: string[];
  notes: string[];
  waiting_rows: number;
}

export interface LiveReport {
  computed_ms: number;
  dataset: string;
  dataset_version: number;
  model: string;
  model_version: number;
  quality?: LiveQuality;
  drift?: LiveDrift;
  false_alarm_rate: number;
}

export interface LogRecord {
  worker: string;
  offset: number;
  at_ms: number;
  stderr: boolean;
  data: string;
  cut_bytes: number;
  end: boolean;
}

export interface LoggedCommit {
  id: string;
  committed_ms: number;
}

export interface LogsRequest {
  project: string;
  target: string;
  follow: boolean;
  tail_lines: number;
  since_ms: number;
  failed: boolean;
  attempt: number;
  worker?: number;
  from_offset: number;
  system: boolean;
  together: boolean;
  without_trials: boolean;
}

export interface Maintenance {
  number: number;
  node: string;
  label: string;
  from_ms: number;
  until_ms: number;
  lead_ms: number;
  reason: string;
  principal: string;
  closed: string[];
  state: string;
  every_ms: number;
}

export interface MapSsoGroupRequest {
  group: string;
  in_project: string;
  role: string;
  email: string;
  hosted_domain: string;
}

export interface MetricCurve {
  name: string;
  key: string;
  task: string;
  label: string;
  steps: number[];
  times_ms: number[];
  values: number[];
  count: number;
  last?: Point;
  lowest?: Point;
  highest?: Point;
  lower_is_better?: boolean;
  resumed_at: number[];
  source: string;
}

export interface MetricsRequest {
  project: string;
  target: string;
  names: string[];
  points_max: number;
}

export interface MetricsResponse {
  series: Series[];
  devices: DeviceSeries[];
  used: DeviceUse[];
  notes: string[];
}

export interface MlflowRunInfo {
  experiment: string;
  user: string;
  parent_id: string;
  task: string;
  tags: Record<string, string>;
}

export interface Model {
  project: string;
  name: string;
  versions: ModelVersion[];
  aliases: Alias[];
  versions_total: number;
  pins: ReleasePin[];
  next_before: number;
  findings: Finding[];
}

export interface ModelVersion {
  version: number;
  root: string;
  run: string;
  task: string;
  created_ms: number;
  status: string;
  gate_record: string;
  commit: string;
  tuned_params: Record<string, string>;
  description: string;
  tags: Record<string, string>;
  source: string;
  principal: string;
  bytes: number;
  files: number;
  made_from: string[];
  outdated: boolean;
  siblings: SiblingModel[];
  standing: string;
  metrics: ReleaseMetric[];
  metrics_gate: string;
}

export interface MoveBlobsRequest {
  dir: string;
}

export interface MoveBlobsResponse {
  copied_bytes: number;
  all_bytes: number;
  is_done: boolean;
  left: string;
}

export interface Node {
  name: string;
  liveness: string;
  eligibility: string;
  health: string;
  cpu_milli: number;
  cpu_milli_used: number;
  memory_bytes: number;
  memory_bytes_used: number;
  devices: Device[];
  version: string;
  address: string;
  labels: Record<string, string>;
  isolation: string;
  workers: string[];
  orphans: string[];
  last_seen_ms: number;
  boot_id: string;
  reason: string;
  gateway: string;
  networks: string[];
  key_fingerprint: string;
  certificate_until_ms: number;
  awaited: AwaitedWorker[];
  empty_in_ms?: number;
  until_ms: number;
  taints: string[];
  maintenance_ms: number;
  wedged: WedgedWorker[];
  behind_nat: boolean;
  apart: string[];
  link_bytes_per_second: number;
  link_slow: string;
  warning: string;
  gone: boolean;
  holders: NodeHolder[];
}

export interface NodeBinding {
  labels: Record<string, string>;
  networks: string[];
  devices?: number;
  taints: string[];
}

export interface NodeCacheRequest {
  name: string;
  prune?: CachePrune;
}

export interface NodeCacheResponse {
  items: CacheItem[];
  limit_bytes: number;
}

export interface NodeHolder {
  worker: string;
  user: string;
  since_ms: number;
}

export interface NodeUpgrade {
  name: string;
  state: string;
  reason: string;
  version: string;
}

export interface NodesUpgrade {
  version: string;
  state: string;
  reason: string;
  principal: string;
  begun_ms: number;
  max_unavailable: number;
  settle_ms: number;
  items: NodeUpgrade[];
  within_ms: number;
}

export interface OpenedFiles {
  paths: string[];
}

export interface Output {
  name: string;
  kind: string;
  root: string;
  bytes: number;
  files: number;
  expired?: string;
}

export interface OverrideGateRequest {
  project: string;
  target: string;
  reason: string;
}

export interface Parameter {
  name: string;
  kind: string;
  value?: string;
  choices: string[];
  min?: number;
  max?: number;
  help: string;
  fixed: boolean;
}

export interface ParameterImportance {
  name: string;
  share: number;
}

export interface PauseRepositoryRequest {
  project: string;
  name: string;
  paused: boolean;
}

export interface PeerView {
  id: string;
  role: string;
  address: string;
  addresses: string[];
  version: string;
  state_version: number;
  clock_off_ms?: number;
  trouble: string;
  silent_ms?: number;
  applied_index?: number;
  behind?: number;
  log_disk?: DiskRoom;
  blobs_disk?: DiskRoom;
  successor?: string;
  waits_for: string;
}

export interface PinRequest {
  project: string;
  name: string;
  reason: string;
}

export interface Pins {
  items: ReleasePin[];
  notes: string[];
  from_version: number;
  to_version: number;
}

export interface PipelineSummary {
  name: string;
  repository: string;
  file: string;
  triggers: string[];
  next_firing_ms: number;
  problem: string;
  data_trigger?: DataTrigger;
  runs: Run[];
}

export interface PlanMaintenanceRequest {
  node: string;
  label: string;
  from_ms: number;
  lasts_ms: number;
  lead_ms: number;
  reason: string;
  every_ms: number;
}

export interface PlanResponse {
  stages: PlannedStage[];
  warnings: string[];
  pinned: Record<string, number>;
}

export interface PlannedStage {
  stage: string;
  needs: string[];
  tasks: number;
  cached: boolean;
  reason: string;
  node: string;
  placement: string;
}

export interface Point {
  step: number;
  at_ms: number;
  value: number;
}

export interface PoolHost {
  name: string;
  is_busy: boolean;
  has_left: boolean;
}

export interface PoolJob {
  name: string;
  hosts: string[];
  description: string;
  is_arriving: boolean;
  is_outdated: boolean;
}

export interface PoolToken {
  id: string;
  secret: string;
}

export interface PostponedExpiry {
  version: number;
  kept_by: string;
}

export interface QueueEntry {
  position: number;
  last_position: number;
  tasks: number;
  task: string;
  project: string;
  user: string;
  priority: string;
  resources?: Resources;
  nodes: number;
  queued_at_ms: number;
  status: string;
  hidden: boolean;
  reason: string;
}

export interface QueueRequest {
  all: boolean;
}

export interface QueueReservation {
  task: string;
  project: string;
  nodes: string[];
  starts_within_ms?: number;
  hidden: boolean;
}

export interface QueueResponse {
  index: number;
  items: QueueEntry[];
  tasks_omitted: number;
  reservations: QueueReservation[];
  projects: FairShare[];
  users: FairShare[];
  pool_notes: string[];
}

export interface Quota {
  name: string;
  runs?: number;
  tasks?: number;
  runs_used: number;
  tasks_used: number;
  stored_bytes?: number;
  stored_bytes_used: number;
  gpus?: number;
  gpus_used: number;
  gpu_thousandths_used: number;
  is_new: boolean;
  weight: number;
}

export interface RateLimit {
  requests: number;
  period_ms: number;
}

export interface Reads {
  files?: OpenedFiles;
  server_files?: OpenedFiles;
  host: Record<string, string>;
  hub_models: Record<string, string>;
  hub_extensions: string[];
}

export interface Reason {
  reason: string;
  nodes: number;
  examples: string[];
  holders: string[];
}

export interface Release {
  created_ms: number;
  model: string;
  model_version: number;
  model_root: string;
  alias: string;
  run: string;
  principal: string;
  commit: string;
  datasets: string[];
  verdict: string;
  approvers: string[];
  state: string;
  detail: string;
  revisions: string[];
  metrics: ReleaseMetric[];
  overridden?: GateOverride;
  experiment: string;
  decisions: string[];
}

export interface ReleaseMetric {
  check: string;
  metric: string;
  value: number;
  is_share: boolean;
}

export interface ReleasePin {
  project: string;
  name: string;
  from_rollback: boolean;
  created_ms: number;
  message: string;
}

export interface RemoveApiKeyRequest {
  project: string;
  deployment: string;
  name: string;
  project_wide: boolean;
}

export interface RemoveDataTriggerRequest {
  project: string;
  pipeline: string;
}

export interface RemoveDataTriggerResponse {
}

export interface RemoveDatasetRequest {
  project: string;
  name: string;
  version?: number;
  force: boolean;
}

export interface RemoveDatasetResponse {
  removed: number;
}

export interface RemoveDeploymentRequest {
  project: string;
  name: string;
}

export interface RemoveDeploymentResponse {
}

export interface RemoveModelRequest {
  project: string;
  name: string;
  version: number;
}

export interface RemoveModelResponse {
  removed: number;
}

export interface RemoveNodeRequest {
  name: string;
  force: boolean;
}

export interface RemoveNodeResponse {
}

export interface RemovePeerRequest {
  id: string;
  two: boolean;
}

export interface RemoveRepositoryResponse {
}

export interface RemoveSecretRequest {
  project: string;
  name: string;
}

export interface RemoveSecretResponse {
}

export interface RemoveSsoRequest {
}

export interface RemoveUserRequest {
  name: string;
}

export interface RemoveUserResponse {
}

export interface RepeatRunRequest {
  project: string;
  run: string;
  params: Record<string, string>;
  no_cache: boolean;
  priority: number;
  idempotency_key: string;
}

export interface ReplacePeerRequest {
  id: string;
  host: string;
}

export interface ReplayChange {
  request_id: string;
  old_value: string;
  new_value: string;
}

export interface ReplayDetails {
  failures: ReplayFailure[];
  shared_failures: ReplayFailure[];
  fields: ReplayField[];
  has_more_fields: boolean;
}

export interface ReplayFailure {
  request_id: string;
  path: string;
  problem: string;
}

export interface ReplayField {
  name: string;
  changed: number;
  largest_difference?: number;
  examples: ReplayChange[];
}

export interface ReplayReport {
  outcome: string;
  summary: string;
  old_revision: number;
  requests: number;
  failed: number;
  failed_by_both: number;
  fixed: number;
  changed: number;
  uncompared: number;
  retried: number;
  details?: ReplayDetails;
}

export interface Replica {
  task: string;
  node: string;
  address: string;
  ready: boolean;
  state: string;
  starting_server?: StartingServer;
}

export interface ReportPoolRequest {
  token?: PoolToken;
  max_nodes: number;
  jobs: PoolJob[];
  shape: string;
  lifetime_ms?: number;
  problem: string;
}

export interface ReportPoolResponse {
  start: number[];
  unneeded: string[];
  hosts: PoolHost[];
  shape: string;
  authorities_der: string[];
  addresses: string[];
  pool: string;
}

export interface Repository {
  project: string;
  name: string;
  settings?: RepositorySettings;
  paused: boolean;
  added_by: string;
  added_ms: number;
  default_branch: string;
  polled_ms: number;
  problems: RepositoryProblem[];
  decisions: TriggerDecision[];
  undelivered: number;
  refs: number;
  pull_requests: number;
  polling: boolean;
  blocked: BlockedTrigger[];
  warnings: RepositoryProblem[];
  problems_persist: boolean;
}

export interface RepositoryProblem {
  error: string;
  remedy: string;
}

export interface RepositoryRequest {
  project: string;
  name: string;
}

export interface RepositorySettings {
  url: string;
  forge: string;
  api: string;
  credential: string;
  ssh_key: string;
  webhook_secret: string;
  poll_ms: number;
  files: string[];
  release: string[];
  branch_secrets: string[];
  link: string;
  github_app: string;
  app_submodules: string[];
}

export interface ReproduceRequest {
  project: string;
  reference: string;
}

export interface ReproduceResponse {
  run: string;
  version: string;
  original_run: string;
  stages: string[];
}

export interface ReproductionReport {
  run: string;
  version: string;
  original_run: string;
  verdict: string;
  outputs: ComparedOutput[];
  metrics: ComparedMetric[];
  changed_inputs: string[];
}

export interface RequestUsage {
  project: string;
  key: string;
  deployment: string;
  adapter: string;
  requests: number;
  prompt_tokens: number;
  completion_tokens: number;
  uncounted_answers: number;
}

export interface RequestUsages {
  items: RequestUsage[];
  complete_since_ms?: number;
}

export interface RequireApiKeysRequest {
  project: string;
  deployment: string;
  before_deploy: boolean;
}

export interface ResourceHolder {
  project: string;
  user: string;
  run: string;
  gpu_thousandths: number;
  cpu_milli: number;
  memory_bytes: number;
  has_reservation: boolean;
  hidden: boolean;
}

export interface ResourceShare {
  share: number;
  held: number;
  waiting: number;
  recent_ms: number;
  recent_fraction: number;
}

export interface Resources {
  gpu_count: number;
  gpu_models: string[];
  gpu_memory_bytes_min: number;
  gpu_memory_bytes_max: number;
  cpu_milli: number;
  memory_bytes: number;
  gpu_share_thousandths?: number;
  gpu_share_bytes?: number;
  gpu_mig?: string;
}

export interface RestartDeploymentRequest {
  project: string;
  deployment: string;
}

export interface RetryRequest {
  project: string;
  run: string;
  stage: string;
}

export interface RetryResponse {
  tasks: string[];
  run: string;
  warnings: string[];
}

export interface Revision {
  number: number;
  model_version: number;
  model_root: string;
  code_root: string;
  state: string;
  weight_permille: number;
  replicas: Replica[];
  requests: number;
  errors: number;
  e_value: number;
  created_ms: number;
  reason: string;
  run: string;
  image: string;
  git_commits: Record<string, string>;
  latency_ms: Record<string, number>;
  model: string;
  signals: WatchSignal[];
  alarm?: RevisionAlarm;
  autoscaling?: Autoscaling;
  concurrency: number;
  rejected: number;
  commit: string;
  unproven: boolean;
  wanted_replicas: number;
  replicas_to_restart: number;
  replay?: ReplayReport;
  outcomes: Record<string, number>;
  tokens?: TokenStats;
  input_models: Record<string, string>;
  failure: string;
  rollback?: RollbackPreview;
  restarts: number;
  feedback?: FeedbackDifference;
}

export interface RevisionAlarm {
  reason: string;
  action: string;
  at_ms: number;
  kind: string;
  metric: string;
}

export interface RevokeTokenRequest {
  id: string;
  project: string;
}

export interface RevokeTokenResponse {
}

export interface RollbackModelRequest {
  project: string;
  name: string;
  to_version: number;
  reason: string;
}

export interface RollbackPreview {
  revision: number;
  restarts: boolean;
  needs_reason: boolean;
  marked_models: string[];
}

export interface RollbackRequest {
  project: string;
  deployment: string;
  to_revision: number;
  reason: string;
}

export interface Rollout {
  revision: number;
  steps: RolloutStep[];
  step: number;
  hold_left_ms: number;
  paused_by: string;
  awaits_approval: boolean;
  status: string;
  held_reason: string;
  command: string;
}

export interface RolloutStep {
  weight_permille: number;
  mirror_permille: number;
  hold_ms: number;
  approval: string;
}

export interface RotateAuthorityRequest {
  finish: boolean;
  force: boolean;
  certificates_pem: string;
  key_pem: string;
}

export interface RotateAuthorityResponse {
  fingerprint: string;
  is_alone: boolean;
}

export interface RotateCertificateRequest {
  name: string;
  peer: string;
}

export interface RotateCertificateResponse {
  until_ms: number;
}

export interface RotateSealingKeyRequest {
}

export interface RotateSealingKeyResponse {
  key: string;
}

export interface Run {
  project: string;
  name: string;
  uid: string;
  pipeline: string;
  state: string;
  created_ms: number;
  started_ms: number;
  ended_ms: number;
  git?: Git;
  params: Record<string, string>;
  principal: string;
  stages: Stage[];
  device_ms: number;
  cpu_ms: number;
  code_root: string;
  reason: string;
  again: string;
  energy_joules?: number;
  cost_micros: Record<string, number>;
  trigger?: Trigger;
  no_promote: string;
  experiment: string;
  waiting_for: string;
  pinned: Record<string, number>;
  registered: Record<string, string>;
  alias_warnings: string[];
  outcome: string;
  still_serving: string[];
  reuses: string;
  reuse_command: string;
  resumed_from: string;
  resume_command: string;
  code_expired?: string;
  repeats: string;
  gate?: GateResult;
  start_warnings: string[];
  title: string;
  tags: Record<string, string>;
  command: string;
  reason_label: string;
  awaits_person: boolean;
  earlier_ms: number;
  task_groups: TaskGroup[];
}

export interface RunChanges {
  run: string;
  base_run: string;
  files: FileChange[];
  file_count: number;
  code_note: string;
  inputs: InputChange[];
  input_count: number;
}

export interface ScaleDeploymentRequest {
  project: string;
  deployment: string;
  replicas: number;
}

export interface ScheduleBackupsRequest {
  every_ms?: number;
  keep?: number;
  off: boolean;
}

export interface SearchRunsRequest {
  project: string;
  filter: string;
  text: string;
  order_by: string[];
  active_only: boolean;
  mlflow: boolean;
  limit: number;
  page_token: string;
  columns: string[];
}

export interface SearchRunsResponse {
  index: number;
  items: ExperimentRun[];
  next_page_token: string;
  total: number;
  param_names: string[];
  metric_names: string[];
  columns: string[];
  notes: string[];
}

export interface SecretInfo {
  name: string;
  set_by: string;
  set_ms: number;
  revision: number;
  repository: string;
  is_for_notify: boolean;
}

export interface Series {
  task: string;
  name: string;
  points: Point[];
  label: string;
  source: string;
  shard_task?: string;
}

export interface SetAliasRequest {
  project: string;
  model: string;
  alias: string;
  version: number;
  remove: boolean;
  override_reason: string;
  expected_revision?: number;
}

export interface SetDatasetAliasRequest {
  project: string;
  dataset: string;
  alias: string;
  version: number;
  remove: boolean;
}

export interface SetEligibilityRequest {
  name: string;
  eligibility: string;
  reason: string;
  patience_ms?: number;
}

export interface SetQuotaRequest {
  name: string;
  runs?: number;
  tasks?: number;
  unlimited_runs: boolean;
  unlimited_tasks: boolean;
  stored_bytes?: number;
  unlimited_stored: boolean;
  gpus?: number;
  unlimited_gpus: boolean;
  weight?: number;
}

export interface SetRepositoryRequest {
  project: string;
  name: string;
  settings?: RepositorySettings;
  base?: RepositorySettings;
}

export interface SetSecretRequest {
  project: string;
  name: string;
  value: string;
}

export interface SetSsoRequest {
  issuer?: string;
  client_id?: string;
  client_secret?: string;
  url?: string;
  groups_claim?: string;
  scopes?: string;
  login_ttl_ms?: number;
}

export interface SetUserRequest {
  project: string;
  name: string;
  role: string;
  disabled?: boolean;
}

export interface ShellRequest {
  stage: string;
  task: string;
  script: string;
  changes_bytes_max: number;
  timeout_ms: number;
}

export interface SiblingModel {
  seed: number;
  task: string;
  root: string;
  bytes: number;
  files: number;
}

export interface Sso {
  issuer: string;
  client_id: string;
  has_client_secret: boolean;
  redirect_url: string;
  groups_claim: string;
  scopes: string[];
  login_ttl_ms: number;
  groups: SsoGroup[];
  emails: SsoGroup[];
  hosted_domains: SsoGroup[];
}

export interface SsoGroup {
  name: string;
  grants: Grant[];
}

export interface StackGroup {
  ranks: string;
  frames: string[];
}

export interface Stage {
  name: string;
  kind: string;
  state: string;
  needs: string[];
  tasks: Task[];
  reason: string;
  cost_micros: Record<string, number>;
  sweep?: SweepProgress;
  approval?: StageApproval;
  has_shards: boolean;
  reason_kind: string;
  deployment: string;
  task_counts: TaskCount[];
}

export interface StageApproval {
  role: string;
  state: string;
  requested_ms: number;
  principal: string;
  decided_ms: number;
  reason: string;
  objections: string[];
}

export interface StartRunRequest {
  project: string;
  repository: string;
  file: string;
  ref: string;
  params: Record<string, string>;
  no_promote: boolean;
  no_cache: boolean;
  priority: number;
  idempotency_key: string;
  date_param: string;
}

export interface StartingServer {
  worker: string;
  last_probe: string;
  is_slow: boolean;
}

export interface StatusRequest {
}

export interface StatusResponse {
  version: string;
  commit: string;
  group: string;
  generation: number;
  peer: number;
  role: string;
  term: number;
  commit_index: number;
  applied_index: number;
  state_version: number;
  now_ms: number;
  principal: string;
  page: string;
  disk: string;
  started_ms: number;
  peers: PeerView[];
  grants: Grant[];
  known_state_version: number;
  backups?: BackupSchedule;
  age_ms: number;
  log_disk?: DiskRoom;
  blobs_disk?: DiskRoom;
  awaited: AwaitedPeer[];
  ending: EndingCertificate[];
  oldest_agent: string;
  trouble: string;
  authorities_der: string[];
  rehearsal: boolean;
  blobs_taken_over: boolean;
}

export interface SteerUpgradeRequest {
  to: string;
  reason: string;
}

export interface StopOrphanRequest {
  node: string;
  worker: string;
  reason: string;
}

export interface StopSweepRequest {
  project: string;
  run: string;
  stage: string;
  now: boolean;
}

export interface StopSweepResponse {
  sweep: string;
  progress?: SweepProgress;
}

export interface SubmitRequest {
  project: string;
  idempotency_key: string;
  pipeline: string;
  file_name: string;
  params: Record<string, string>;
  code_root: string;
  files: Record<string, string>;
  git?: Git;
  no_cache: boolean;
  strict: boolean;
  only_stages: string[];
  priority: number;
  code_files: CodeFile[];
  no_promote: boolean;
  release: boolean;
  commit_log?: CommitLog;
  reuse: string;
  resume_from: string;
  shell?: ShellRequest;
  tracks_mlflow: boolean;
  date_param: string;
}

export interface SubmitResponse {
  run: string;
  uid: string;
  warnings: string[];
  index: number;
  existed: boolean;
  notes: string[];
}

export interface Sweep {
  name: string;
  state: string;
  reason: string;
  method: string;
  parameters: string[];
  progress?: SweepProgress;
  best?: BestTrial;
  trials: Trial[];
  confirmations: Trial[];
  history: BestSoFar[];
  importance: ParameterImportance[];
  gpu_ms: number;
  gpu_ms_saved: number;
  run_ms: number;
  run_ms_saved: number;
  warnings: string[];
  importance_note: string;
}

export interface SweepProgress {
  metric: string;
  goal: string;
  planned: number;
  finished: number;
  running: number;
  complete: number;
  stopped: number;
  failed: number;
  best_task: string;
  best_value?: number;
  confirmations_planned: number;
  confirmations_finished: number;
  confirmed?: ConfirmedScore;
  gpu_ms_budget?: number;
  best_params: Record<string, string>;
  confirming: boolean;
  summary: string;
  warnings: string[];
  is_tied: boolean;
  counts_reports: boolean;
}

export interface TaintNodeRequest {
  name: string;
  add: string[];
  remove: string[];
}

export interface Task {
  key: string;
  label: string;
  state: string;
  cached: boolean;
  cache_reason: string;
  attempts: Attempt[];
  outputs: Output[];
  metrics: Record<string, number>;
  values: Record<string, string>;
  content_key: string;
  reason: string;
  started_ms: number;
  ended_ms: number;
  summary: string;
  logs: string;
  warning: string;
  trial: string;
  first_failure?: FirstFailure;
  kept: KeptFiles[];
  is_uploading_kept: boolean;
  check_result: string;
  drift_json: string;
  starting_server?: StartingServer;
  endpoint?: DeploymentEndpoint;
  reason_kind: string;
  cached_from: string;
  reads?: Reads;
  exception: string;
}

export interface TaskCount {
  state: string;
  tasks: number;
}

export interface TaskGroup {
  kind: string;
  stage: string;
  target: string;
  alike: number;
  cause: string;
}

export interface TokenInfo {
  id: string;
  kind: string;
  name: string;
  created_ms: number;
  expires_ms: number;
  used: boolean;
  revoked: boolean;
  project: string;
  role: string;
  binding?: NodeBinding;
  mlflow_only: boolean;
}

export interface TokenStats {
  answers: number;
  uncounted_answers: number;
  prompt_tokens: number;
  completion_tokens: number;
  first_token_ms: Record<string, number>;
  first_token_sum_ms: number;
}

export interface TraceRequest {
  project: string;
  reference: string;
  skip_upstream: boolean;
  skip_downstream: boolean;
}

export interface TrafficSample {
  start_ms: number;
  revision: number;
  outcomes: Record<string, number>;
  latency_ms: Record<string, number>;
}

export interface TransferLeaderRequest {
  from: string;
  to: string;
}

export interface Trial {
  task: string;
  number: number;
  status: string;
  value?: number;
  params: Record<string, string>;
  stopped_step?: number;
  reason: string;
  cached: boolean;
  started_ms: number;
  ended_ms: number;
  gpu_ms: number;
  last_value?: number;
  best_value?: number;
  score_note: string;
}

export interface Trigger {
  kind: string;
  repository: string;
  file: string;
  ref: string;
  pull_request: number;
  base_branch: string;
  fork: boolean;
  approver: string;
  changed_gates: string[];
  withheld_secrets: string[];
  awaits_approval: boolean;
  awaits_gate_approval: boolean;
  warnings: string[];
  data: string;
  data_version: number;
  causes: string[];
  base_commit: string;
  commits_behind: number;
  merged: boolean;
  merge_queue: boolean;
  changed_tests: string[];
}

export interface TriggerDecision {
  at_ms: number;
  ref: string;
  commit: string;
  subject: string;
  file: string;
  run: string;
  reason: string;
}

export interface UnpinRequest {
  project: string;
  name: string;
  reason: string;
  restore: boolean;
  dry_run: boolean;
}

export interface UpdateModelRequest {
  project: string;
  name: string;
  selector: string;
  description?: string;
  tags: Record<string, string>;
  remove_tags: string[];
}

export interface UpgradeNodesRequest {
  version: string;
  programs: AgentProgram[];
  nodes: string[];
  labels: Record<string, string>;
  max_unavailable: number;
  max_unavailable_percent: number;
  settle_ms?: number;
  within_ms?: number;
}

export interface Usage {
  project: string;
  user: string;
  gpu_ms: number;
  gpu_hours: number;
  utilization?: number;
  measured_gpu_ms: number;
  cpu_ms: number;
  held_gpu_ms?: number;
  hidden: boolean;
}

export interface UsageRequest {
  since_ms: number;
  by: string;
  until_ms?: number;
}

export interface UsageResponse {
  index: number;
  items: Usage[];
  total?: Usage;
  since_ms: number;
  until_ms: number;
  recorded_since_ms?: number;
  requests?: RequestUsages;
}

export interface User {
  name: string;
  grants: Grant[];
  disabled: boolean;
  created_ms: number;
  sso_subject: string;
  sso_login_ms: number;
}

export interface WaitingRelease {
  model_version: number;
  role: string;
  status: string;
  command: string;
}

export interface WatchSignal {
  name: string;
  samples: number;
  evidence: number;
  detail: string;
  blind_reason: string;
}

export interface WedgedWorker {
  key: string;
  why: string;
  since_ms: number;
}

export interface WhyRequest {
  project: string;
  target: string;
}

export interface WhyResponse {
  task: string;
  state: string;
  sentence: string;
  nodes_total: number;
  reasons: Reason[];
  position: number;
  cheapest_change: string;
  attempt: string;
  log: string;
  next: string;
  holders: ResourceHolder[];
  holders_omitted: number;
  hang?: Hang;
  first_failure?: FirstFailure;
  health: string;
  opening: string;
}

export interface Worker {
  key: string;
  node: string;
  devices: string[];
  phase: string;
  exit_code?: number;
  signal?: number;
  oom: boolean;
  memory_peak_bytes: number;
  cpu_ms: number;
  log_bytes: number;
  log_sealed_bytes: number;
  detail: string;
  download?: DownloadProgress;
  port: number;
  share_thousandths?: number;
}
