/** Tests peers behind real proxies, using the configurations from the guide. */
import { Agent, createServer, request } from 'node:http'
import { Server } from 'node:net'
import sinon from 'sinon'
import t, { type Test } from 'tap'
import { Telepathine, type TelepathineOptions } from '../../lib/index.js'
import { buildPage, complaints, openBrowser, withoutChromium } from '../dashboard/fixtures/browser.js'
import { guideConfig, runProxy, skipIfMissing } from '../fixtures/proxy.js'
import { freePorts } from '../fixtures/script.js'

const host = 'cluster.example'
const token = 'token-of-the-tests'
const guideOptions = { http: { hosts: [host], token } }

function configured(language: string, peers: readonly Telepathine[]) {
  const ports = peers.map(({ port }) => port)
  return guideConfig('docs/http.md', language, ports)
}

async function peersFor(t: Test, count: number, options: TelepathineOptions = guideOptions): Promise<Telepathine[]> {
  const peers: Telepathine[] = []
  for (let i = 0; i < count; i++) {
    peers.push(
      await new Telepathine(
        0,
        peers.map(({ name }) => name),
        options,
      )
        .start()
        .ready(),
    )
  }
  t.teardown(() => Promise.all(peers.map((peer) => peer.stop())))
  return peers
}

/** Sends a request through a proxy and returns the status code. */
function statusOf(port: number, way: string, method = 'GET', headers = {}, agent = new Agent()): Promise<number> {
  const json = method === 'GET' ? {} : { 'content-type': 'application/json' }
  return new Promise((resolve, reject) => {
    const all = { host: `${host}:${port}`, ...json, ...headers }
    const asked = request({ host: '127.0.0.1', port, path: way, method, headers: all, agent }, (answer) => {
      answer.resume().on('end', () => resolve(answer.statusCode ?? 0))
    })
    asked.on('error', reject).end(method === 'GET' ? undefined : '1')
  })
}

const programs = [
  ['nginx', '/cluster/'],
  ['haproxy', '/'],
] as const

t.test('the dashboard works behind the proxies from the guide', withoutChromium, async (t) => {
  await buildPage()
  const browser = await openBrowser([`--host-resolver-rules=MAP ${host} 127.0.0.1`])
  t.teardown(() => browser.close())
  for (const [program, folder] of programs) {
    t.test(`${program} serves the dashboard and requires the token`, skipIfMissing(program), async (t) => {
      const peers = await peersFor(t, 2)
      const { port, config } = await configured(program, peers)
      await runProxy(t, program, config, port)
      t.equal(await statusOf(port, `${folder}state`), 401)
      t.equal(await statusOf(port, `${folder}state/key`, 'PUT'), 401)
      t.equal(await statusOf(port, `${folder}state/key`, 'PUT', { authorization: `Bearer ${token}` }), 204)
      const page = await browser.newPage()
      const found = complaints(page, `http://${host}:${port}${folder.slice(0, -1)}`)
      await page.goto(`http://${host}:${port}${folder}`)
      await page.getByLabel('Token').fill(token)
      await page.keyboard.press('Enter')
      await page.locator('.health.good').waitFor()
      t.strictSame(found, [])
      await page.close()
    })
  }

  t.test('a peer attached to an existing HTTP server serves its dashboard under a path prefix', async (t) => {
    const server = createServer((_, response) => response.writeHead(404).end())
    const peer = new Telepathine(0, [], { server, http: { path: '/my/cluster', private: false } })
    t.teardown(() => peer.stop())
    await peer.start().ready()
    const page = await browser.newPage()
    const address = `http://${peer.name}/my/cluster`
    const found = complaints(page, address)
    await page.goto(address)
    await page.locator('.health', { hasText: 'alone' }).waitFor()
    t.strictSame(found, [`request: ${address}`], 'only the one that was redirected')
    await page.close()
  })

  t.test('the dashboard explains why it gets no data from a misconfigured proxy', skipIfMissing('nginx'), async (t) => {
    const [peer] = (await peersFor(t, 1)) as [Telepathine]
    const [plain, foreign] = [await freePorts(1), await freePorts(1)]
    const location = `location / { proxy_pass http://127.0.0.1:${peer.port}; }`
    const headers = ['Upgrade $http_upgrade', 'Connection upgrade'].map((header) => `proxy_set_header ${header};`)
    const upgrade = `proxy_http_version 1.1; ${headers.join(' ')}`
    const config = `server { listen ${plain}; ${location} } server { listen ${foreign}; ${upgrade} ${location} }`
    await runProxy(t, 'nginx', config, plain)
    const says = async (url: string, text: string): Promise<void> => {
      const page = await browser.newPage()
      await page.goto(url)
      await page.locator('.lost', { hasText: text }).waitFor()
      await page.close()
    }
    await says(`http://${host}:${plain}/`, 'does not forward WebSockets')
    await says(`http://other.localhost:${foreign}/`, 'a proxy whose host is listed in the http.hosts option')
  })
})

for (const [program, folder] of programs) {
  t.test(`${program}: a peer without a token doesn't treat visitors as local`, skipIfMissing(program), async (t) => {
    const peers = await peersFor(t, 2, { http: true })
    const { port, config } = await configured(program, peers)
    await runProxy(t, program, config, port)
    // A visitor can send any `Host`, so only the proxy's own header gives it away.
    const headers = { host: 'localhost' }
    t.equal(await statusOf(port, `${folder}state`, 'GET', headers), 401)
    t.equal(await statusOf(peers[0]!.port, '/state', 'GET', headers), 200, 'the same request, sent directly')
  })

  t.test(`${program}: peers serve every request they get in a rolling restart`, skipIfMissing(program), async (t) => {
    const peers = await peersFor(t, 2)
    const { port, config } = await configured(program, peers)
    await runProxy(t, program, config, port)
    const agent = new Agent({ keepAlive: true, maxSockets: 4 })
    t.teardown(() => agent.destroy())
    const statuses = new Map<number | string, number>()
    const close = sinon.spy(Server.prototype, 'close')
    t.teardown(() => close.restore())
    let said = 0
    for (const peer of peers) {
      const say = peer.say.bind(peer)
      peer.say = (...args) => (said++, say(...args))
    }
    const over = new AbortController()
    // Each client sends both GET and POST requests. With one method per client, round-robin balancing could send all
    // the POSTs, which publish the events, to the same peer.
    const client = async (): Promise<void> => {
      for (let count = 0; !over.signal.aborted; count++) {
        const [method, way] = count % 3 === 0 ? ['GET', 'peers'] : ['POST', 'events/x']
        const headers = { authorization: `Bearer ${token}` }
        const closes = close.callCount
        const answer = statusOf(port, `${folder}${way}`, method, headers, agent)
        const status = await answer.catch((error: Error) => error.message)
        // The OS resets a connection that arrives just as the port closes (see docs/stopping.md).
        const isReset = program === 'nginx' && method === 'POST' && status === 502 && close.callCount > closes
        if (!isReset) statuses.set(status, (statuses.get(status) ?? 0) + 1)
      }
    }
    const clients = [client(), client()]
    for (const peer of peers) {
      await peer.stop({ drainMS: 3_000, grace: 20_000 })
      const [other] = peers.filter((each) => each !== peer) as [Telepathine]
      // An event from the restarted peer shows that the load balancer is using it again. The other peer must stay up
      // until then.
      const isUsed = new Promise<void>((resolve) => {
        const off = other.hear('x', (_, from) => {
          if (from !== peer.name) return
          off()
          resolve()
        })
      })
      await peer.start().ready()
      await isUsed
    }
    over.abort()
    await Promise.all(clients)
    t.strictSame([...statuses.keys()].sort(), [200, 202])
    t.equal(said, statuses.get(202), 'no POST ran twice, or without a response')
  })
}
