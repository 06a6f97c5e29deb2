import t from 'tap'
import { AppHost, deployApp, packApp } from '../../lib/apps/index.js'
import { Telepathine } from '../../lib/index.js'
import { ask } from '../http/fixtures/ask.js'
import { startWaiting } from '../http/fixtures/waiting.js'
import { tempFolder } from './fixtures/archive.js'
import { deployKeys } from './fixtures/keys.js'

const { publicKey, privateKey } = deployKeys()
const packed = { sha256: '0'.repeat(64), bytes: 1, unpackedBytes: 1, files: 1 }
const signing = { app: 'zoo', version: 1, cluster: 'c', privateKey }

t.test('an incomplete peer does not report the highest version of an app', async (t) => {
  const { world, peer } = await startWaiting(t)
  const host = await new AppHost(peer, { data: await tempFolder(t) }).start()
  await world.run(6_000)
  t.match(await ask(peer, '/apps/zoo'), { status: 503, json: { error: { message: /is waiting for its seeds/ } } })
  await host.stop({ grace: 0 })
})

t.test('wrong arguments are rejected with the name of the option, and without secrets', async (t) => {
  await using peer = await new Telepathine(0).start().ready()
  const dir = await tempFolder(t)
  await using host = new AppHost(peer, { data: dir })
  const calls: [call: (options: never) => unknown, wrong: Record<string, readonly unknown[]>][] = [
    [
      (options) => new AppHost(peer, options),
      {
        apps: [false, ''],
        deployKeys: [publicKey, ['deploy.key.pub'], [undefined]],
        env: ['SECRET', { A: 'SECRET' }, ['A=SECRET'], ['A,B']],
        grace: ['5', Date.now()],
        legacy: ['false'],
      },
    ],
    [(options) => host.run('a/b', options), { peers: ['2', 0], hash: [7], instances: [2] }],
    [(options) => host.stop(options), { grace: ['5', -1] }],
    [(options) => packApp(dir, options), { privateKey: ['SECRET.key', publicKey], signal: [1], key: [privateKey] }],
    [
      (options: object) => deployApp(packed, { ...signing, ...options }),
      {
        app: [undefined, 'zoo/echo'],
        version: [null, '1.0.0', 0],
        cluster: [undefined, ''],
        privateKey: [undefined, publicKey],
        expires: [60_000, new Date(), NaN],
      },
    ],
  ]
  for (const [call, wrong] of calls) {
    for (const [name, values] of Object.entries(wrong)) {
      const expected = { code: 'ERR_OPTION', message: new RegExp(`^(?!.*(SECRET|MC4C)).*option ${name}\\b`) }
      for (const value of values) await t.rejects(async () => call({ [name]: value } as never), expected, name)
    }
  }
  t.same(host.apps(), [])
  t.throws(() => deployApp(Promise.resolve(packed) as never, signing), /await packApp.*an instance of Promise/)
  await t.rejects(host.deploy(deployApp(packed, signing).signed, 'app.tgz' as never), /archive must be a stream/)
})

t.test('a deployment can expire in the past, or never', async (t) => {
  const expiry = (expires: unknown): unknown =>
    (JSON.parse(deployApp(packed, { ...signing, expires } as never).signed.text) as { expires?: number }).expires
  t.strictSame([1e12, 1e12 + 0.5, Infinity, null].map(expiry), [1e12, 1e12, undefined, undefined])
})
