import fc from 'fast-check'
import { createHash } from 'node:crypto'
import { readFile } from 'node:fs/promises'
import { inspect } from 'node:util'
import { useFakeTimers } from 'sinon'
import t from 'tap'
import { describeValue } from '../../lib/common/arguments.js'
import { TelepathineError } from '../../lib/common/errors.js'
import { checkFlag, OptionReader } from '../../lib/common/options.js'
import { redact, redactAddress, redactError, redactValue, registerSecretsInHost } from '../../lib/common/secrets.js'
import { splitSeeds } from '../../lib/host/seed-addresses.js'
import { Telepathine } from '../../lib/index.js'
import { CallError } from '../../lib/work/index.js'
import { newToken } from '../../lib/work/jobs/token.js'
import { toErrorRecord } from '../../lib/work/wire/error-record.js'
import { assertProperty } from '../fixtures/holds.js'
import { firstSeed, revealsSecret, secretsFor } from '../fixtures/secrets.js'
import { captureWarnings } from '../fixtures/warnings.js'
import { Crew } from '../work/fixtures/crew.js'
import { queuedCrew } from '../work/fixtures/simulated.js'
import { misplace } from './fixtures/misplace.js'
import { simulatedSubjects } from './fixtures/simulated-subjects.js'

const hash = createHash('sha256').digest('hex')
const key = 'q7Zr0-Xk2LmP9vTbYc4HwN8sJdE1uGaF_o5RiKx3BzA'

t.test('a secret is redacted anywhere in a message, and redaction is idempotent', async () => {
  const wrappers = [
    (text: string) => `got ${text}, which is invalid`,
    (text: string) => `got ${describeValue(`${'x'.repeat(80)} ${text}`)}`,
    (text: string) => `open '/srv/app/${text.replaceAll('//', '/')}.tmp'`,
    (text: string) => JSON.stringify({ page: 'http://localhost/', value: text }),
  ]
  assertProperty(
    fc.property(fc.nat(), fc.constantFrom(...wrappers), (seed, wrap) =>
      secretsFor(seed).every((secret) => {
        const redacted = redact(wrap(secret.text))
        return !revealsSecret(redacted, secret) && redact(redacted) === redacted
      }),
    ),
  )
})

t.test('over 99% of base64 keys are redacted, even those with slashes and no padding', async (t) => {
  for (const bytes of [33, 48]) {
    const keys = Array.from({ length: 2_000 }, (_, at) => String(at)).map((seed) =>
      createHash('sha512').update(seed).digest().toString('base64', 0, bytes),
    )
    const printed = keys.filter((each) => redact(`got ${each}, which is invalid`) !== 'got …, which is invalid')
    t.ok(printed.length < 20, `${printed.length} keys of ${bytes} bytes are printed`)
  }
})

t.test('the text around a secret is preserved', async (t) => {
  const cases = {
    [`directory /srv/${key}/apps`]: 'directory /srv/…/apps',
    [`got "${key.replace('-', '/').replace('_', '+')}="`]: 'got "…"',
    'got "amqp://me:p@ss/w?rd@broker:5672/jobs"': 'got "amqp://…@broker:5672/jobs"',
    'nats://s3cret@a:4222 is down': 'nats://…@a:4222 is down',
    'got "postgres://db/jobs?sslpassword=a@b"': 'got "postgres://db/jobs?…"',
    'got "postgres://me:p?w=d@db/jobs"': 'got "postgres://…"',
    'got "https://db/jobs?sig=abc"': 'got "https://db/jobs?…"',
    'host=db password=hunter2 user=me': 'host=db password=… user=me',
    [`open '{"token":"hunter22"}'`]: `open '{"token":"…"}'`,
    'got "-----BEGIN PRIVATE KEY-----\\nMC4CAQ" instead': 'got "-----BEGIN PRIVATE KEY-----…" instead',
  }
  for (const [text, redacted] of Object.entries(cases)) t.equal(redact(text), redacted)
  t.equal(describeValue('postgres://me:two words@db/jobs'), '"postgres://…@db/jobs"')
})

t.test('the other fields of compact JSON are preserved, even if it is redacted twice', async (t) => {
  const cases = [
    [{ url: 'https://api.example/v1?page=1' }, { url: 'https://api.example/v1?…' }],
    [{ url: 'https://api.example' }, { url: 'https://api.example' }],
    [{ error: 'GET amqp://me:hunter2@broker' }, { error: 'GET amqp://…@broker' }],
    [{ links: [{ href: 'https://a?b=c' }, { rel: 'up' }] }, { links: [{ href: 'https://a?…' }, { rel: 'up' }] }],
    [{ urls: ['https://a?b=c', 'https://d?e=f'] }, { urls: ['https://a?…', 'https://d?…'] }],
    [{ error: 'cannot fetch "https://a?b=c"' }, { error: 'cannot fetch "https://a?…"' }],
    [{ token: 'hunter2' }, { token: '…' }],
    [{ token: '' }, { token: '…' }],
    [{ args: '--password=hunter2' }, { args: '--password=…' }],
  ]
  const others = { 'HTTP status': 422, user: 'alice@example.com', reason: 'card declined' }
  const flat = (fields: object): string => JSON.stringify({ ...fields, ...others })
  const wrap = (body: string): string => flat({ body })
  const formats = [
    flat,
    (fields: object) => wrap(JSON.stringify(fields)),
    (fields: object) => wrap(`${JSON.stringify(fields)}\r\n`),
    (fields: object) => wrap(flat(fields)),
    (fields: object) => wrap(wrap(flat(fields))),
  ]
  for (const [fields, redacted] of cases) {
    for (const format of formats) {
      const expected = format(redacted)
      t.equal(redact(format(fields)), expected)
      t.equal(redact(expected), expected)
    }
  }
  const indented = (token: string): string => wrap(JSON.stringify({ token }, null, 2))
  t.equal(redact(indented('hunter2')), indented('…'))
})

t.test('a quote inside a secret does not end it', async (t) => {
  for (const text of [
    'amqp://me:hunter"hunter@broker',
    'amqp://me:hunter","hunter@broker',
    'https://api.example/?filter={"a":"b","c":"d"}&sig=hunter',
    'password=hunter",hunter',
    '--secret={"id":"hunter","key":"hunter"}',
    '{"networkKey":["hunter","hunter"],"port":1}',
  ]) {
    t.notMatch(redact(text), 'hunter')
    t.notMatch(redact(JSON.stringify({ text, port: 1 })), 'hunter')
  }
})

t.test('credentials in an address are redacted, even without a scheme or with a comma', async (t) => {
  t.equal(describeValue('me:hunter2@db:5432/jobs'), '"…@db:5432/jobs"')
  for (const seeds of [
    'amqp://me:hunter,2@broker',
    '[::1]:1,amqp://me:hunter,2@broker',
    'a:1, me:hunter,2@broker:1,b:1',
    ':hunter@broker',
  ]) {
    t.throws(() => new Telepathine(0, seeds), { code: 'ERR_ADDRESS', message: /^(?!.*hunter).*…@broker/ }, seeds)
  }
  t.strictSame(splitSeeds('[fe80::1%veth@if2]:1,a:1'), ['[fe80::1%veth@if2]:1', 'a:1'])
})

t.test('a waitFor() timeout error redacts a secret that was passed as the service name', async (t) => {
  const crew = await Crew.of(1)
  const waited = t.rejects(crew.work(0).waitFor(key, { timeout: 50 }), { code: 'ERR_TIMEOUT', message: /of "…" took/ })
  await Promise.all([waited, crew.sim.run(100)])
})

t.test('ordinary values are not redacted', async (t) => {
  const ordinary = [
    '/home/me/Projects/AcmeShop/node_modules/@acme/order-service/dist/workers/InvoiceWorker.js',
    '/home/me/Projects/AcmeShop/src/components/OrderHistory/InvoiceWorker.js',
    '/srv/tenants/aB3xQz9KmP2wXy7LtR4c/data/shared',
    'users/aB3xQz9KmP2wXy7LtR4c/orders/Zq8Lm3Nx7Vb2Kc9Jd4Hs',
    'chatRooms/aB3xQz9KmP2wXy7LtR4c/chatMessages/Zq8Lm3Nx7Vb2Kc9Jd4Hs',
    'USER/aB3xQz9KmP2wXy7LtR4c/ORDER/Zq8Lm3Nx7Vb2Kc9Jd4Hs',
    'example.io/aB3xQz9KmP2wXy7LtR4c/Zq8Lm3Nx7Vb2Kc9Jd/db',
    'MyApp/iOS/UIKitViews/DTOPayment/ClientJSONViewController.swift',
    'aB3xQz9KmP2wXy7LtR4c/Zq8Lm3Nx7Vb2Kc9Jd4Hs/aB3x',
    'file:///home/me/node_modules/@acme/shop/index.js:10:5',
    String.raw`C:\Users\Me\AppData\Local\Temp\telepathine-app-aB3xQz`,
    '/tmp/telepathine-test-directory-for-something-aB3xQz/data',
    'orders-api-7d9f8b6c5d-x2x4z.orders-headless.production.svc.cluster.local:1111',
    'MyVeryLongCamelCaseServiceNameForInvoices2024Export',
    'ORDERS_EXPORT_QUEUE_production_europe_west_1',
    'OrderExportJob-550e8400-e29b-41d4-a716-446655440000',
    `/var/lib/docker/volumes/${hash}/_data`,
    newToken(1_800_000_000_000),
    'user:alice@example.com',
    'http://127.0.0.1:1111/state/alice@example.com',
    'postgres://db.example:5432/jobs',
    'amqp://[user:password@]host[:port][/vhost]',
    'key=value',
  ]
  for (const text of ordinary) t.equal(describeValue(text), JSON.stringify(text))
})

t.test('a long hex argument is abbreviated like a Git hash, but hashes elsewhere in a message are kept', async (t) => {
  t.equal(describeValue(hash), '"e3b0c44…"')
  t.equal(describeValue(`'${hash.slice(0, 32)}'\n`), `"'e3b0c44…'\\n"`)
  t.equal(redact(`version ${hash} is missing`), `version ${hash} is missing`)
})

t.test('redacting takes linear time', async (t) => {
  // If redaction took quadratic time, each of these inputs would run for hours.
  const inJson = ['ab://c","', 'token=a","b":', 'token=a"}', 'token="', 'ab://c"', '\\']
  const plain = ['a', 'aB', 'ab:/', 'ab:/c', 'ab://', '-----BEGIN A-----', 'token=', 'ab://c?d', ')', 'A1']
  for (const part of [...plain, ...inJson]) {
    t.type(redact(`ab://c?d=e ${part.repeat(1e6 / part.length)}`), 'string')
  }
})

t.test('megabytes of text are redacted without overflowing the stack', async (t) => {
  for (const part of [key, hash, 'a']) {
    const huge = part.repeat(12e6 / part.length)
    const redacted = redact(`not a PNG: ${huge}`)
    t.ok(redacted.startsWith('not a PNG: ') && redacted.endsWith('…') && !redacted.includes(key))
    t.equal(redactValue(huge), '…')
    t.equal(redactAddress(`me:${huge}@db`), '…')
    t.doesNotThrow(() => registerSecretsInHost(huge.toLowerCase()))
  }
})

t.test('truncating a huge message does not reveal the secret at the cut', async (t) => {
  for (const filler of [' ', '.']) {
    for (const secret of [key, 'amqp://me:hunter2hunter2hunter2@broker']) {
      const redacted = redact(`token=hunter2 ${filler.repeat(2 ** 20 - 40)}${secret} and more`)
      t.match(redacted.slice(0, 20), /^token=… /)
      t.equal(redacted.slice(-30), `${filler.repeat(29)}…`)
    }
  }
})

t.test('redactError() neither throws nor reveals a secret, whatever the error', async (t) => {
  const create = (): Error => Object.assign(new Error(`open ${key}`), { code: 'ENOENT', path: key })
  const fail = (): never => {
    throw create()
  }
  const cyclic = new AggregateError([create(), Object.freeze(create())])
  cyclic.errors.push(...Array.from({ length: 100 }, () => cyclic))
  const revoked = Proxy.revocable(create(), {})
  revoked.revoke()
  const errors = {
    frozen: Object.freeze(create()),
    'frozen cause': new Error('failed', { cause: Object.freeze(create()) }),
    'string cause': new Error('failed', { cause: key }),
    'read-only message': new DOMException(`open ${key}`),
    'changed message': Object.assign(create(), { message: `cannot read ${key}` }),
    'numeric message': Object.assign(create(), { message: 7 }),
    'array stack': Object.assign(create(), { stack: [key] }),
    getter: Object.defineProperty(create(), 'cause', { get: fail }),
    proxy: new Proxy(create(), { get: fail }),
    revoked: revoked.proxy,
    cyclic,
  }
  for (const [name, error] of Object.entries(errors)) t.notMatch(inspect(redactError(error)), key, name)
  t.match(redactError(errors.frozen), { code: 'ENOENT', message: 'open …' })
  t.equal(describeValue(revoked.proxy), 'an object')
})

t.test('an error shows only the length of a long string passed in place of an object or boolean', async (t) => {
  t.throws(() => checkFlag('private', 'open sesame'), { message: /true or false, got a string of 11 characters$/ })
  t.throws(() => checkFlag('private', 'yes'), { message: /got "yes"$/ })
  t.throws(() => new OptionReader({}).read('open sesame'), { message: /an object, got a string of 11 characters:/ })
})

t.test("redactError() hides a secret in a system error's output, but keeps its code and path properties", async (t) => {
  const error = redactError(await readFile(key).catch((thrown: unknown) => thrown))
  t.notMatch(inspect(error), key)
  t.equal((error as NodeJS.ErrnoException).path, key)
  t.match(error, { code: 'ENOENT', message: /open '…'$/ })
})

t.test('application errors are not redacted', async (t) => {
  const cause = new Error(`no session ${key}`)
  t.equal(new CallError('ERR_HANDLER', cause.message, { cause }).message, `no session ${key}`)
  t.equal(new TelepathineError('ERR_ABORTED', 'aborted', { cause }).cause, cause)
  t.equal(cause.message, `no session ${key}`)
  for (const code of ['ERR_DENIED', 'ERR_OPTION', 'ERR_NO_WORKER'] as const) {
    t.equal(new TelepathineError(code, cause.message, { cause }).message, `no session ${key}`, code)
    t.equal(new CallError(code, cause.message, { cause }).message, `no session ${key}`, code)
  }
})

t.test("a peer's constructor hides its own key and token, even in the first error", async (t) => {
  const [network, token] = ['a passphrase for the first error', 'first-error']
  t.throws(() => new Telepathine(network, [], { network }), { message: /got "…"/ })
  t.throws(() => new Telepathine(0, [], { maxPeers: token as never, http: { token } }), { message: /got "…"/ })
})

t.test('a secret that is added to the environment later is hidden too, but a name or a path is not', async (t) => {
  const added = { LATE_DB_PASSWORD: 'a password from a vault', PARTITION_KEY: 'customer-orders-eu' }
  redact('an earlier error')
  const clock = useFakeTimers({ toFake: ['Date'], now: Date.now() + 1_000 })
  Object.assign(process.env, added)
  t.teardown(() => {
    clock.restore()
    for (const name in added) delete process.env[name]
  })
  t.equal(redact(Object.values(added).join(', ')), '…, customer-orders-eu')
})

t.test("callers and dead letters don't get a given secret from a handler's error", async (t) => {
  const { crew } = await queuedCrew(2)
  const network = 'the passphrase of this worker'
  await new Telepathine(0, [], { network }).stop()
  const fail = () => Promise.reject(new Error(`no login with ${network}`, { cause: new Error(network) }))
  crew.work(1).serve('login', fail, { durable: true })
  await crew.sim.run(100)
  const work = crew.work(0)
  const job = work.enqueue('login', 1, { attempts: 1 }).then((token) => work.outcome(token))
  await captureWarnings(async () => {
    for (const result of [job, work.request('login')].map((each) => crew.watch(each)))
      t.match(await crew.error(result), { message: /^no login with …$/, cause: { cause: { message: /^…$/ } } })
  })
})

t.test("a thrown string is redacted too, but an error's code stays comparable", async (t) => {
  await new Telepathine(0, [], { http: { token: 'unguessable' } }).stop()
  t.match(toErrorRecord('not unguessable'), { message: /^not …$/, data: /^not …$/ })
  t.equal(toErrorRecord(Object.assign(new Error(), { code: 'not_unguessable' })).code, 'not_unguessable')
})

t.test('no argument or option of a peer or its maps reveals a secret', async (t) => {
  const { peer, map, counter, presence } = simulatedSubjects
  const { leaks, tried } = await misplace({ peer, map, counter, presence }, secretsFor(firstSeed))
  t.same(leaks, [])
  t.ok(tried.includes('peer.say#2.durationMS'), 'options are discovered')
})
