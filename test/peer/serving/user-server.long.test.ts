/**
 * Tests that a typical web application, written the way its framework's guide recommends, can share a peer's port after
 * changing only a few lines.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { Agent, createServer, get, type Server } from 'node:http'
import { connect, type Socket } from 'node:net'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { Controller, Get } from '@nestjs/common'
import { NestFactory } from '@nestjs/core'
import express from 'express'
import fastify from 'fastify'
import { Server as IOServer } from 'socket.io'
import { io as connectIO } from 'socket.io-client'
import t, { type Test } from 'tap'
import { Telepathine, type TelepathineOptions } from '../../../lib/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { guideConfig, runProxy, skipIfMissing } from '../../fixtures/proxy.js'
import { freePorts, loaderFlags } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'

t.setTimeout(fileTimeoutMs)

const root = join(import.meta.dirname, '../../..')

const telepathine = `import { Telepathine } from './lib/index.ts'\n`

/** The source code replacements that turn each sample application into a peer. */
const changes = {
  'express-app': [
    [`import express`, `import { createServer } from 'node:http'\n${telepathine}import express`],
    [`const server = app.listen(process.env.PORT, () =>`, `const server = createServer(app).on('listening', () =>`],
    [`'SIGTERM', () => server.close()`, `'SIGTERM', () => peer.stop().then(() => server.close())`],
  ],
  'socketio-app': [
    [`import { Server }`, `${telepathine}import { Server }`],
    [`server.listen(process.env.PORT, () =>`, `server.on('listening', () =>`],
    [`'SIGTERM', () => io.close()`, `'SIGTERM', () => peer.stop().then(() => io.close())`],
  ],
} as const
const added = `const peer = new Telepathine(+process.env.PORT, process.env.SEEDS.split(' '), { server }).start()\n`

/** Runs an application in a separate process. Returns its port and a function that stops it. */
async function run(t: Test, name: keyof typeof changes, seed?: number) {
  let code = readFileSync(join(import.meta.dirname, `../fixtures/${name}.js`), 'utf8')
  if (seed !== undefined) {
    for (const [old, changed] of changes[name]) {
      t.ok(code.includes(old))
      code = code.replace(old, changed)
    }
    code += added
  }
  const args = [...loaderFlags, '--input-type=module', '-e', code]
  const env = { ...process.env, PORT: '0', SEEDS: `127.0.0.1:${seed}` }
  const child = spawn(process.execPath, args, { cwd: root, env, stdio: ['ignore', 'pipe', 'inherit'] })
  t.teardown(() => child.kill('SIGKILL'))
  const [line] = (await once(createInterface(child.stdout), 'line')) as [string]
  const stop = async (): Promise<unknown> => {
    child.kill('SIGTERM')
    return (await once(child, 'exit'))[0] as unknown
  }
  return { port: Number(line.replace('listens on ', '')), stop }
}

/** Runs `check` against the standalone application, and then against two instances that are peers in a cluster. */
async function compare(t: Test, name: keyof typeof changes, check: (t: Test, port: number) => Promise<void>) {
  const alone = await run(t, name)
  await check(t, alone.port)
  t.equal(await alone.stop(), 0)
  const observer = await new Telepathine(0, [], { preset: 'local' }).start().ready()
  t.teardown(() => observer.stop())
  const apps = [await run(t, name, observer.port), await run(t, name, observer.port)]
  for (const { port } of apps) {
    await until(() => observer.livePeers().includes(`127.0.0.1:${port}`))
    await check(t, port)
  }
  for (const { stop } of apps) t.equal(await stop(), 0)
}

t.test('an Express application becomes a peer after changing a few lines', (t) => {
  return compare(t, 'express-app', async (t, port) => {
    t.match(await textOf(port, '/?name=you'), /^hello you from .*127\.0\.0\.1$/)
    const headers = { 'content-type': 'application/json' }
    const answer = await fetch(`http://127.0.0.1:${port}/echo`, { method: 'POST', headers, body: '{"a":1}' })
    t.strictSame(await answer.json(), { a: 1 })
  })
})

t.test('a Socket.IO application becomes a peer after changing a few lines', (t) => {
  return compare(t, 'socketio-app', async (t, port) => {
    t.equal(await textOf(port, '/'), 'a chat')
    for (const transports of [['polling'], ['websocket'], ['polling', 'websocket']]) {
      const client = connectIO(`http://127.0.0.1:${port}`, { transports, forceNew: true })
      t.teardown(() => client.disconnect())
      const said = new Promise((resolve) => client.on('said', resolve))
      client.emit('say', transports.join())
      t.equal(await said, transports.join())
      client.disconnect()
    }
  })
})

t.test('node:cluster workers cannot share a peer port, and the error explains the fix', async (t) => {
  const resultsOf = async (mode: string, kind = 'server'): Promise<string[]> => {
    const file = join(import.meta.dirname, '../fixtures/workers.js')
    const args = [...loaderFlags, file, String(await freePorts(1)), mode, kind]
    const child = spawn(process.execPath, args, { stdio: ['ignore', 'pipe', 'inherit'] })
    const [line] = (await once(createInterface(child.stdout), 'line')) as [string]
    await once(child, 'exit')
    return (JSON.parse(line) as string[]).sort()
  }
  t.match(await resultsOf('same'), [/^ERR_OPTION: port must differ .*: add cluster\.worker\.id to it$/, 'runs'])
  t.strictSame(await resultsOf('own'), ['runs', 'runs'])
  t.match(await resultsOf('same', 'plain'), [
    /^EADDRINUSE: bind EADDRINUSE \S+ \(workers of node:cluster .*: add cluster\.worker\.id to it, or use port 0\)$/,
    'runs',
  ])
})

/** Starts a cluster with one peer per server, and stops it on teardown. */
async function cluster(t: Test, servers: readonly Server[], options: TelepathineOptions = {}): Promise<Telepathine[]> {
  const peers: Telepathine[] = []
  for (const server of servers) {
    const seeds = peers.map(({ name }) => name)
    peers.push(await new Telepathine(0, seeds, { preset: 'local', server, ...options }).start().ready())
  }
  t.teardown(() => Promise.all(peers.map((peer) => peer.stop())))
  for (const peer of peers) {
    await until(() => peer.livePeers().length >= peers.length - 1)
    await peer.joined()
  }
  return peers
}

async function textOf(port: number, path = '/', agent: Agent | false = false): Promise<string> {
  const [answer] = (await once(get({ host: '127.0.0.1', port, path, agent }), 'response')) as [NodeJS.ReadableStream]
  let text = ''
  for await (const chunk of answer) text += String(chunk)
  return text
}

t.test("Fastify can share a peer's port", async (t) => {
  const apps = [fastify(), fastify({ forceCloseConnections: true })]
  for (const app of apps) {
    app.get('/', () => ({ hello: 'fastify' }))
    await app.ready()
  }
  const peers = await cluster(
    t,
    apps.map(({ server }) => server),
    { http: { path: '/cluster' } },
  )
  for (const { port } of peers) {
    t.equal(await textOf(port), '{"hello":"fastify"}')
    t.match(await textOf(port, '/cluster/readyz'), /ok/)
  }
  for (const app of apps) await app.close()
})

t.test("Nest can share a peer's port", async (t) => {
  class Greeter {
    hello(): string {
      return 'hello from Nest'
    }
  }
  Controller()(Greeter)
  Get()(Greeter.prototype, 'hello', Object.getOwnPropertyDescriptor(Greeter.prototype, 'hello') as PropertyDescriptor)
  const greetings = { module: Greeter, controllers: [Greeter] }
  const apps = [1, 2].map(() => NestFactory.create(greetings, { logger: false }))
  const servers: Server[] = []
  for (const app of apps) servers.push((await (await app).init()).getHttpServer() as Server)
  const peers = await cluster(t, servers, { http: { path: '/cluster' } })
  for (const { port } of peers) {
    t.equal(await textOf(port), 'hello from Nest')
    t.match(await textOf(port, '/cluster/readyz'), /ok/)
  }
  for (const app of apps) await (await app).close()
})

t.test('thousands of clients that send nothing stay connected and do not prevent a peer from joining', async (t) => {
  const server = createServer((_, response) => response.end('hello'))
  const [peer] = (await cluster(t, [server])) as [Telepathine]
  const visitors: Socket[] = []
  for (let i = 0; i < 3_000; i++) visitors.push(connect(peer.port, '127.0.0.1'))
  await Promise.all(visitors.map((visitor) => once(visitor, 'connect')))
  const late = new Telepathine(0, [peer.name], { preset: 'local' })
  t.teardown(() => late.stop())
  await late.start().ready()
  await until(() => peer.livePeers().includes(late.name))
  const answers = visitors.map(async (visitor) => {
    visitor.write('GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n')
    return String((await once(visitor, 'data'))[0])
  })
  t.ok((await Promise.all(answers)).every((answer) => answer.endsWith('hello\r\n') || answer.endsWith('hello')))
  t.equal(peer.rejections, 0)
})

t.test('a rolling restart behind nginx loses no requests', skipIfMissing('nginx'), async (t) => {
  const app = express().get('/', (_, response) => void response.send('hello'))
  const servers = [createServer(app), createServer(app)]
  for (const server of servers) new IOServer(server).on('connection', (socket) => socket.emit('said', 'hello'))
  const peers = await cluster(t, servers, { http: { path: '/cluster', private: false } })
  const ports = peers.map((peer) => peer.port)
  const { port, config } = await guideConfig('docs/server.md', 'nginx', ports)
  await runProxy(t, 'nginx', config, port)
  t.equal(await textOf(port), 'hello')
  t.match(await textOf(port, '/cluster/state'), /404 Not Found/)
  const client = connectIO(`http://127.0.0.1:${port}`, { transports: ['websocket'] })
  t.equal(await new Promise((resolve) => client.on('said', resolve)), 'hello')
  client.disconnect()
  const agent = new Agent({ keepAlive: true })
  t.teardown(() => agent.destroy())
  const texts = new Set<string>()
  const over = new AbortController()
  const visit = async (): Promise<void> => {
    while (!over.signal.aborted) texts.add(await textOf(port, '/', agent))
  }
  const visitors = [visit(), visit(), visit()]
  for (const [i, peer] of peers.entries()) {
    await peer.stop()
    await new Promise((resolve) => servers[i]?.close(resolve))
    await peer.start().ready()
    await until(() => peer.livePeers().length > 0)
  }
  over.abort()
  await Promise.all(visitors)
  t.strictSame([...texts], ['hello'])
})
