import { join } from 'node:path'
import type { Page } from 'playwright-core'
import t, { type Test } from 'tap'
import { Telepathine, type TelepathineOptions } from '../../../lib/index.js'
import { Script } from '../../fixtures/script.js'
import { served } from '../../http/fixtures/ask.js'
import { failingMail } from '../fixtures/jobs.js'
import { button, flaws, open, openFolder, openView, shows, unlock } from '../fixtures/page.js'
import { Relay } from '../fixtures/relay.js'

const token = 'long-secret'

/** Returns everything that the page shows, including its title and the fragment of its URL. */
function contents(page: Page): Promise<string> {
  return page.evaluate('[document.title, location.hash, document.querySelector("#app").innerHTML].join()')
}

async function restart(t: Test, peer: Telepathine, options: TelepathineOptions): Promise<Telepathine> {
  const { port } = peer
  await peer.stop()
  const restarted = new Telepathine(port, [], options)
  t.teardown(() => restarted.stop())
  return restarted.start().ready()
}

t.test('a locked page says nothing about the cluster in any view', async (t) => {
  const a = await served(t, { http: { token } })
  for (const view of ['cluster', 'state', 'events', 'work', 'queues']) {
    const { page } = await open(t, a, {}, `/#${view}`)
    await shows(page, '.status', 'locked')
    t.equal(await page.locator('main').innerText(), 'This dashboard is locked. Enter the access token to unlock it.')
    t.strictSame(await flaws(page), [])
  }
})

t.test('Lock removes all data, which does not return after unlocking again', async (t) => {
  const a = await served(t, { http: { token } })
  const mail = failingMail(t, a, await openFolder(t), 'secret-job')
  await mail.fail('secret input')
  a.set('secret key', 'secret value')
  const page = await openView(t, a, 'events', token)
  await button(page, 'Lock').click()
  await shows(page, '.status', 'locked')
  const locked = await contents(page)
  const views = {
    events: async () => {
      a.say('secret event')
      await shows(page, '.events .row', 'secret event')
      await button(page, 'Pause').click()
    },
    state: async () => {
      await page.getByLabel('Search keys').fill('secret')
      await button(page, 'secret key').click()
      await shows(page, '.value pre', 'secret value')
    },
    queues: async () => {
      await button(page, 'secret-job').click()
      await shows(page, '.letters li', 'secret input')
    },
    cluster: async () => {
      await button(page, a.name).click()
      await page.locator('aside.details').waitFor()
    },
  }
  for (const [view, use] of Object.entries(views)) {
    await unlock(page, token)
    await page.getByRole('link', { name: view, exact: true }).click()
    await use()
    await button(page, 'Lock').click()
    await shows(page, '.status', 'locked')
    t.equal(await contents(page), locked.replace('#events', `#${view}`), view)
  }
  await unlock(page, token)
  await page.getByRole('link', { name: 'events' }).click()
  await shows(page, '.empty', 'No events have been received yet.')
  await page.getByRole('link', { name: 'state' }).click()
  t.equal(await page.getByLabel('Search keys').inputValue(), '')
})

t.test('Lock removes the data even while the peer is unreachable', async (t) => {
  const a = await served(t, { http: { token } })
  const relay = await Relay.start(t, a)
  const page = await openView(t, relay, 'cluster', token)
  relay.cut()
  await shows(page, '.status', 'lost')
  await button(page, 'Lock').click()
  await shows(page, 'main', 'The peer is not responding.')
  t.notMatch(await contents(page), a.name)
})

for (const [change, before, after] of [
  ['a new token', { token }, { token: 'another-secret' }],
  ['its first token', true, { token }],
  ['a new token and open reads', { token }, { token: 'another-secret', private: false }],
  ['its first token and open reads', true, { token, private: false }],
] as const) {
  t.test(`the page removes its data and forms if the peer restarts with ${change}`, async (t) => {
    const a = await served(t, { http: before })
    const page = await openView(t, a, 'events', before === true ? undefined : token)
    a.say('secret event')
    await shows(page, '.events .row', 'secret event')
    await restart(t, a, { http: after })
    await button(page, 'Unlock').waitFor()
    t.notMatch(await contents(page), /secret|class="act/)
  })
}

t.test('the page removes its data if a proxy starts to reject it', async (t) => {
  const a = await served(t)
  const relay = await Relay.start(t, a)
  const page = await openView(t, relay, 'cluster')
  await page.route(/\/live$/, (route) => route.fulfill({ status: 401, body: '<html>Sign in</html>' }))
  relay.cut()
  await shows(page, 'main', 'A proxy responded with status 401.')
  t.notMatch(await contents(page), a.name)
})

t.test('the page reports a frozen peer after five seconds, and recovers when it continues', async (t) => {
  const script = new Script(t, join(import.meta.dirname, '../fixtures/peer.ts'))
  await script.prints((lines) => lines.length > 0)
  const { page } = await open(t, { port: Number(script.lines[0]?.split(':')[1]) }, {}, '/plain')
  await page.clock.install()
  await page.goto(new URL('/', page.url()).href)
  await shows(page, '.health.good', 'alone')
  script.child.kill('SIGSTOP')
  t.teardown(() => script.child.kill('SIGCONT'))
  // Let the messages in flight arrive. The fake clock keeps running, and `runFor` then adds the rest of the time.
  await page.waitForTimeout(1_000)
  await page.clock.runFor(4_100)
  t.equal(await page.locator('.status').innerText(), 'stale')
  t.match(await page.locator('.lost').innerText(), /^No current data from this peer. The data is \d+.s old/)
  t.match(await page.locator('.health').innerText(), 'The health of the cluster is unknown.')
  t.strictSame(await flaws(page), [])
  script.child.kill('SIGCONT')
  // The banner may now report the stall.
  await page.locator('.health:not(.unknown)').waitFor()
  t.equal(await page.locator('.lost').count(), 0)
})

t.test('the page replaces a connection whose traffic is silently dropped', async (t) => {
  const a = await served(t)
  const relay = await Relay.start(t, a)
  const page = await openView(t, relay, 'events')
  relay.silence()
  await shows(page, '.status', 'stale')
  await shows(page, '.status', 'live')
  await t.resolves(shows(page, '.events .row', 'Entries may be missing: disconnected.'))
})

t.test('a blocked, frozen or hidden page raises no false alarm', async (t) => {
  const a = await served(t)
  const page = await openView(t, a, 'cluster')
  await page.evaluate(`statuses = new Set()
    new MutationObserver(() => statuses.add(document.querySelector('.status').textContent))
      .observe(document.body, { subtree: true, childList: true, characterData: true })`)
  const settle = async (peers: number): Promise<void> => {
    await served(t, {}, [a.name])
    await shows(page, '.health', `${peers} of ${peers} peers alive`)
  }
  await page.evaluate('for (const end = Date.now() + 7_000; Date.now() < end; );')
  await settle(2)
  const session = await page.context().newCDPSession(page)
  await session.send('Page.setWebLifecycleState', { state: 'frozen' })
  await new Promise((resolve) => setTimeout(resolve, 7_000))
  await session.send('Page.setWebLifecycleState', { state: 'active' })
  await settle(3)
  // A hidden tab gets no animation frames.
  await page.evaluate('requestAnimationFrame = () => 0; 0')
  await settle(4)
  t.strictSame(await page.evaluate('[...statuses]'), ['live'])
})
