import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { type SeedFunction, Telepathine, type TelepathineOptions } from '../../../lib/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { until } from '../../fixtures/until.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { Logged } from '../fixtures/logged.js'

t.setTimeout(fileTimeoutMs)

t.test('without a logger, an isolated peer warns once, listing its seeds and why each fails', async (t) => {
  const start = (seeds: string[] | SeedFunction, options?: TelepathineOptions) => {
    const peer = new Telepathine(0, seeds, options)
    t.teardown(() => peer.stop())
    return peer.start().ready()
  }
  const web = createServer().listen(0, '127.0.0.1')
  t.teardown(() => web.close())
  await once(web, 'listening')
  const { port } = web.address() as AddressInfo
  // The web server listens only on 127.0.0.1, so the same port is closed on ::1.
  const closed = `[::1]:${port}`
  const expected: string[] = []
  const expect = ({ name }: Telepathine, failures: string) =>
    expected.push(`${name} has not found another peer in 10 s, and is still trying its seeds: ${failures}`)

  const warnings = await captureWarnings(async () => {
    const foreign = await start([], { cluster: 'other' })
    const locked = await start([], { network: 'a'.repeat(32) })
    expect(await start([closed]), `${closed} (nothing is listening there)`)
    expect(await start(() => [closed]), `${closed} (nothing is listening there)`)
    expect(await start(() => new Promise(() => {})), 'the seed function (fails or hangs)')
    expect(await start([locked.name], { network: 'b'.repeat(32) }), `${locked.name} (no network key in common)`)
    expect(
      await start([`:${port}`, foreign.name]),
      `127.0.0.1:${port} (not a peer), ${foreign.name} (in cluster "other", not "telepathine")`,
    )
    const listed = await start([foreign.name])
    listed.addPeer(listed.name)
    expected.push(
      `${listed.name} is not ready: the seed ${foreign.name} rejects this peer (in cluster "other", not "telepathine")`,
    )

    // These peers must not warn: one has no seeds, one is itself a seed, and one has found another peer.
    await start(() => [])
    const seed = await start([closed])
    seed.addPeer(`localhost:${seed.port}`)
    await start([closed, (await start([])).name])
    // A peer with a logger logs its "no seed is responding" warning two health checks after the other peers have
    // emitted their process warnings. Wait for that log message, so that any duplicate warning has time to appear.
    const logger = new Logged()
    await start([closed], { logger })
    await until(() => logger.warnings.some((line) => line.includes('no seed is responding')))
  })
  t.strictSame(warnings.map((text) => text.replace(/; check .*/, '')).sort(), expected.sort())
  t.match(warnings.join('\n'), /nothing is listening there\); .*address option is not 127.0.0.1 on another machine/)
  t.match(warnings.join('\n'), /no network key in common\); .*cluster, network and tls options match/)
})
