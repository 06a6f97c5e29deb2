/** Tests common operations on the manifests in docs/kubernetes.md. guide.deep.test.ts runs this file in a sandbox. */
import { setTimeout as sleep } from 'node:timers/promises'
import t, { type Test } from 'tap'
import { until } from '../fixtures/until.js'
import { App, type AppOptions } from './fixtures/app.js'
import type { Container } from './fixtures/container.js'
import { startControlPlane } from './fixtures/control-plane.js'
import { buildImages, commandsOf, manifests, releasedManifest } from './fixtures/guide.js'
import { prepareSandbox } from './fixtures/sandbox.js'

const [logs = '', release = '', pattern = ''] = process.argv.slice(2)

/**
 * How long an injected fault lasts. This is enough for the DNS cache to expire (30 s), and then for a readiness probe
 * to fail (6 s).
 */
const faultMs = 45_000
/**
 * How long after a deploy a lone peer stays ready if a single seed rejects it. DNS caches that the seed's name doesn't
 * exist for 30 s, the peer looks it up within 5 s, and it must then run for 30 s without a rejection.
 */
const establishedMs = 65_000
/** How long a DNS outage lasts. This is longer than a pod waits for seeds that DNS has listed (60 s). */
const outageMs = 70_000
const wrongKey = 'not-the-key-of-this-cluster'

await prepareSandbox(logs)
await buildImages(release)
await startControlPlane()

await scenario(
  'a lone pod recovers after a misconfigured pod rejects it in its first 30 s',
  // The healthy pod must be rejected within 30 s of its start, so this scenario runs before the others and without a
  // DNS cache.
  { namespace: 'young', manifest: manifests.single, cachesDns: false },
  async (t, app) => {
    const healthy = app.running[0]!
    await app.kubectl(`set env deployment/my-app NETWORK_KEY=${wrongKey}`)
    await until(() => !healthy.isReady)
    const replicaSet = app.running.at(-1)!.pod.metadata.ownerReferences[0].name
    for (const command of commandsOf('kubectl rollout undo', { replicaset: replicaSet })) await app.kubectl(command)
    await app.rolledOut()
    t.strictSame(namesOf(app.serving), [healthy.name], 'the healthy pod serves again')
  },
)

// The remaining scenarios spend most of their time waiting, so they run concurrently.
t.jobs = 4

scenario(
  'a lone pod becomes ready again after being rejected by two pods with the wrong network key',
  { namespace: 'outvoted', manifest: manifests.single },
  async (t, app) => {
    const healthy = app.running[0]!
    await sleep(establishedMs)
    await app.setSecret(wrongKey)
    await app.kubectl('scale deployment/my-app --replicas=3')
    await until(() => !healthy.isReady)
    const misconfigured = app.running.slice(1)
    await app.setSecret()
    const pods = namesOf(misconfigured).join(' ')
    for (const command of commandsOf('kubectl delete pod', { pods })) await app.kubectl(command)
    await app.rolledOut()
    t.ok(app.serving.includes(healthy), 'the healthy pod serves again')
    t.strictSame(namesOf(misconfigured.filter(({ wasReady }) => wasReady)), [], 'no misconfigured pod was ever ready')
  },
)

for (const [namespace, who, manifest] of [
  ['wrong-key', 'three pods', manifests.deployment],
  ['wrong-key-single', 'an established lone pod', manifests.single],
] as const) {
  scenario(`rolling back a wrong network key does not affect ${who}`, { namespace, manifest }, async (t, app) => {
    const healthy = app.running
    await sleep(establishedMs)
    await app.kubectl(`set env deployment/my-app NETWORK_KEY=${wrongKey}`)
    await until(() => app.running.length > healthy.length)
    const misconfigured = app.running.at(-1)!
    await until(() => misconfigured.hasStarted)
    await sleep(faultMs)
    await app.kubectl('rollout undo deployment/my-app')
    await app.rolledOut()
    t.strictSame(namesOf(app.serving), namesOf(healthy), 'no healthy pod was replaced')
    t.strictSame(namesOf(healthy.filter(({ lostReadiness }) => lostReadiness)), [], 'they stayed ready')
    t.notOk(misconfigured.wasReady, 'the new pod was never ready')
    t.match(misconfigured.output, /network key/, 'its log says why')
  })
}

scenario(
  'a rollback replaces the misconfigured pod of a StatefulSet',
  { namespace: 'wrong-key-stateful', manifest: manifests.statefulSet },
  async (t, app) => {
    const old = app.running
    await app.kubectl(`set env statefulset/my-app NETWORK_KEY=${wrongKey}`)
    await until(() => app.running.some((container) => !old.includes(container) && container.ageMs > faultMs))
    const misconfigured = app.running.at(-1)!
    await app.kubectl('rollout undo statefulset/my-app')
    await until(() => app.serving.length === 3)
    t.notOk(misconfigured.wasReady, 'the new pod was never ready')
    t.equal(old.filter((each) => each.isRunning && !each.lostReadiness).length, 2, 'the other pods stayed ready')
  },
)

for (const [namespace, what, manifest] of [
  ['dns-outage', 'three pods', manifests.deployment],
  ['dns-outage-single', 'a single replica', manifests.single],
] as const) {
  scenario(`a rollout of ${what} pauses during a DNS outage, and loses no data`, { namespace, manifest }, (t, app) =>
    checkRollout(t, app, async () => {
      const old = app.running
      await app.dns.stop()
      await app.kubectl('rollout restart deployment/my-app')
      await until(() => app.running.length > old.length)
      await sleep(outageMs)
      t.strictSame(namesOf(app.serving), namesOf(old), 'only the old pods serve')
      app.dns.start()
    }),
  )
}

for (const [namespace, what, manifest] of [
  ['restart', 'the Deployment', manifests.deployment],
  ['restart-single', 'a single replica', manifests.single],
  ['restart-stateful', 'the StatefulSet', manifests.statefulSet],
] as const) {
  scenario(`a rolling restart of ${what} has no downtime`, { namespace, manifest }, (t, app) =>
    checkRollout(t, app, () => app.kubectl(`rollout restart ${app.workload}`)),
  )
}

scenario(
  'an upgrade from the latest release has no downtime',
  { namespace: 'upgrade', manifest: releasedManifest(release) },
  (t, app) => checkRollout(t, app, () => app.apply(manifests.deployment)),
)

scenario('shared data survives the deletion of all pods', { namespace: 'delete-all' }, async (t, app) => {
  const old = app.running
  // Delay new pods for longer than server.js takes to drain (5 s), so that only the `preStop` hook keeps the old pods
  // running long enough.
  app.kubelet.startDelayMs = 8_000
  await app.kubectl('delete pod --all')
  await app.rolledOut()
  checkReplaced(t, app, old)
  t.equal(app.client.emptyReads, 0, 'no pod was ready without the data')
})

scenario(
  'shared data survives scaling the StatefulSet to zero',
  { namespace: 'scale-to-zero', manifest: manifests.statefulSet },
  async (t, app) => {
    const old = app.running
    await app.kubectl('scale statefulset/my-app --replicas=0')
    await until(() => app.running.length === 0)
    await app.kubectl('scale statefulset/my-app --replicas=3')
    await until(() => app.serving.length === 3)
    checkReplaced(t, app, old)
    t.equal(app.client.emptyReads, 0, 'no pod was ready without the data')
  },
)

scenario('shared data survives a move from a Deployment to a StatefulSet', { namespace: 'migrate' }, async (t, app) => {
  const old = app.running
  await app.apply(manifests.statefulSet)
  await until(() => app.serving.length === 6)
  // Scale the Deployment down instead of deleting it, because the sandbox has no Kubernetes garbage collector to remove
  // its pods.
  await app.kubectl('scale deployment/my-app --replicas=0')
  await until(() => app.running.length === 3)
  checkReplaced(t, app, old)
})

/** Deploys the app, runs `operate` while a client writes to it, and checks that no write was lost. */
function scenario(name: string, options: AppOptions, operate: (t: Test, app: App) => Promise<void>) {
  return t.test(name, { skip: !new RegExp(pattern).test(name) }, async (t) => {
    const app = await App.deploy(t, options)
    await operate(t, app)
    const { client } = app
    await client.stop()
    t.strictSame(client.failures, [], 'no request failed')
    const checks = app.running.map(async (container) => {
      const losses = await client.lossesAt(container)
      t.strictSame(losses, { entries: 0, counts: 0 }, `${container.name} has all ${client.writes} writes`)
    })
    await Promise.all(checks)
  })
}

async function checkRollout(t: Test, app: App, start: () => Promise<void>): Promise<void> {
  const old = app.running
  await start()
  t.comment(`the rollout took ${Math.round((await app.rolledOut()) / 1_000)} s`)
  checkReplaced(t, app, old)
  t.equal(app.client.unavailable, 0, 'a pod was ready at all times')
  t.equal(app.client.emptyReads, 0, 'no pod was ready without the data')
}

function checkReplaced(t: Test, app: App, old: readonly Container[]): void {
  t.strictSame(namesOf(old.filter(({ exitCode }) => exitCode !== 0)), [], 'all old pods exited cleanly')
  t.equal(app.serving.length, old.length, 'as many new pods serve')
}

function namesOf(containers: readonly Container[]): string[] {
  return containers.map(({ name }) => name)
}
