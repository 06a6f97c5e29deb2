import { execFile } from 'node:child_process'
import { readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import tls from 'node:tls'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import t from 'tap'
import { authority, certificate, skipWithoutOpenssl } from '../../fixtures/issuer.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { buildCurrentPackage } from '../../fixtures/release.js'
import { childEnv } from '../../fixtures/script.js'
import { noPostgres, postgres } from '../fixtures/postgres.js'
import { missing, nats } from '../fixtures/servers.js'

t.setTimeout(fileTimeoutMs)

t.test('a script passed with --eval can open a queue', { skip: missing('nats-server') ?? false }, async (t) => {
  const [server, folder] = await Promise.all([nats(), buildCurrentPackage(t)])
  t.teardown(() => server.remove())
  const entry = pathToFileURL(join(folder, 'dist/lib/work/index.js'))
  const code = `import { openQueue } from '${entry.href}'; await (await openQueue('${server.url}')).close()`
  await t.resolves(promisify(execFile)(process.execPath, ['--input-type=module', '--eval', code]))
})

t.test('the worker thread of a PostgreSQL queue', { skip: noPostgres ?? skipWithoutOpenssl }, async (t) => {
  const [server, folder] = await Promise.all([postgres(), buildCurrentPackage(t)])
  t.teardown(() => server.remove())
  const loaded = `import('${pathToFileURL(join(folder, 'dist/lib/work/index.js')).href}')`
  const opened = (url = JSON.stringify(server.url)): string => `${loaded}.then((it) => it.openQueue(${url}))`
  const run = async (cwd: string, args: string[], NODE_OPTIONS?: string): Promise<string> =>
    (await promisify(execFile)(process.execPath, args, { cwd, env: { ...childEnv(), NODE_OPTIONS } })).stdout.trim()

  await t.test('the queue works if fake timers were installed before the package was imported', async (t) => {
    // The waiting process learns of the release only by polling, which needs a real timer.
    const program = `require('node:test').mock.timers.enable({ apis: ['setTimeout'] })
      Promise.all([${opened()}, ${opened()}]).then(([holder, waiter]) => holder.lock('fake', async () => {
        void waiter.lock('fake', () => console.log('granted'))
        await waiter.store('s').set('k', 1)
      }))`
    t.equal(await run(t.testdir(), ['-e', program]), 'granted')
  })

  await t.test('does not spawn threads recursively if a preloaded file opens a queue', async (t) => {
    const cwd = t.testdir({
      // The `threadId` check stops the recursion if each thread does spawn another one.
      'glue.cjs': `if (require('node:worker_threads').threadId < 4) {
        globalThis.queue = ${opened()}
        require('node:fs').appendFileSync('runs', 'x')
      }`,
      // Opening a second queue gives a recursively spawned thread enough time to start.
      'app.cjs': `queue.then((it) => it.lock('l', async () => {
        await ${opened()}
        console.log('works')
      })).then(() => process.exit())`,
    })
    const ways: [args: string[], options: string | undefined, runs: string][] = [
      [['--require', './glue.cjs', 'app.cjs'], undefined, 'xxx'],
      [['app.cjs'], '--require ./glue.cjs', 'xxx'],
      [['app.cjs'], '--import ./glue.cjs', 'x'],
      [['--import', './glue.cjs', '--input-type=module', '-e', `import './app.cjs'`], undefined, 'xxx'],
    ]
    for (const [args, options, runs] of ways) {
      const way = `${options ?? ''} node ${args.join(' ')}`
      t.equal(await run(cwd, args, options), 'works', way)
      t.equal(readFileSync(join(cwd, 'runs'), 'utf8'), runs, 'the file runs in the program, and in one thread a queue')
      rmSync(join(cwd, 'runs'))
    }
  })

  await t.test('opening fails with a hint about --import if a preloaded file awaits openQueue()', async (t) => {
    const cwd = t.testdir({
      'glue.mjs': `import { threadId } from 'node:worker_threads'
        if (threadId < 4) await ${opened()}.catch(({ message }) => console.log(message))`,
    })
    const args = ['--import', './glue.mjs', '--input-type=module', '-e', '0']
    t.match(await run(cwd, args), /^the queue's thread exited; .*--import file runs again/)
  })

  await t.test("inherits the program's DNS result order and address family settings", async (t) => {
    const cwd = t.testdir({
      'spy.cjs': `const [dns, fs, net] = ['dns', 'fs', 'net'].map(require), { connect } = net.Socket.prototype
        net.Socket.prototype.connect = function (...args) {
          const families = [net.getDefaultAutoSelectFamily(), net.getDefaultAutoSelectFamilyAttemptTimeout()]
          fs.writeFileSync('seen', [dns.getDefaultResultOrder(), ...families].join())
          return connect.apply(this, args)
        }`,
      'app.cjs': `require('dns').setDefaultResultOrder('ipv4first')
        require('net').setDefaultAutoSelectFamily(false)
        require('net').setDefaultAutoSelectFamilyAttemptTimeout(1234)
        ${opened()}.then((it) => it.close())`,
    })
    await run(cwd, ['--require', './spy.cjs', 'app.cjs'])
    t.equal(readFileSync(join(cwd, 'seen'), 'utf8'), 'ipv4first,false,1234')
  })

  const skip = !('setDefaultCACertificates' in tls) && 'this Node.js version cannot change its default CA certificates'
  await t.test("trusts the program's default CA certificates", { skip }, async (t) => {
    const cwd = t.testdir({
      // This script puts a TLS proxy in front of the server.
      'app.mjs': `import { once } from 'node:events'
        import net from 'node:net'
        import tls from 'node:tls'
        const { ca, ...identity } = ${JSON.stringify(certificate(authority('root')))}
        const front = net.createServer((socket) => socket.once('data', () => {
          socket.write('S')
          const near = new tls.TLSSocket(socket, { isServer: true, ...identity })
          const far = net.connect(${server.port}, '127.0.0.1')
          near.on('error', () => far.destroy()).pipe(far.on('error', () => near.destroy())).pipe(near)
        })).listen(0, '127.0.0.1')
        await once(front, 'listening')
        const url = Object.assign(new URL('${server.url}?sslmode=verify-full'), { port: front.address().port })
        const open = () => ${opened('url.href')}.then(() => 'trusted', ({ message }) => message)
        console.log(await open())
        tls.setDefaultCACertificates([...tls.getCACertificates(), ca])
        console.log(await open())
        process.exit()`,
    })
    t.match(await run(cwd, ['app.mjs']), /^PostgreSQL: unable to verify.*\ntrusted$/)
  })
})
