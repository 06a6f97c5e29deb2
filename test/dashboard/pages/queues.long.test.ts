import type { Page } from 'playwright-core'
import t, { type Test } from 'tap'
import type { Telepathine } from '../../../lib/index.js'
import { openQueue } from '../../../lib/work/index.js'
import { guideConfig, runProxy, skipIfMissing } from '../../fixtures/proxy.js'
import { until } from '../../fixtures/until.js'
import { ask, served } from '../../http/fixtures/ask.js'
import { noPostgres, postgres } from '../../queue/fixtures/postgres.js'
import { failingMail } from '../fixtures/jobs.js'
import { button, flaws, open, openFolder, openView, shows, submit, unlock } from '../fixtures/page.js'

const token = 'long-secret'

t.test('schedules show their exact intervals, and leave room for the jobs', async (t) => {
  const a = await served(t)
  const mail = failingMail(t, a, await openFolder(t))
  await mail.fail()
  for (const ms of [90_000, 129_600_000, 3_600_500]) await mail.work.schedule(`job ${ms}`, ms)
  const page = await openView(t, a, 'queues?name=mail&state=dead')
  await shows(page, '.letters li', 'to ann')
  await page.locator('.schedules li').nth(2).waitFor()
  const intervals = await page.locator('.schedules .faint').allTextContents()
  t.strictSame(intervals.map((text) => text.replaceAll('\u202f', ' ')).sort(), [
    'every 1 d 12 h',
    'every 1 h 500 ms',
    'every 1 min 30 s',
  ])
  t.equal(await page.locator('.jobs').evaluate((panel) => panel.scrollHeight - panel.clientHeight), 0)
  const header = page.locator('.jobs > header')
  const before = await header.boundingBox()
  await header.getByRole('button', { name: 'Pause' }).click()
  await header.getByRole('button', { name: 'Resume' }).waitFor()
  t.strictSame(await header.boundingBox(), before)
  t.strictSame(await flaws(page), [])
})

t.test('the banner clears once a dead letter has been retried', async (t) => {
  const a = await served(t)
  const mail = failingMail(t, a, await openFolder(t))
  await mail.fail()
  const page = await openView(t, a, 'cluster')
  await page.getByRole('link', { name: 'mail has 1 dead letter.' }).click()
  mail.isWell = true
  await button(page, 'Retry').click()
  await shows(page, '.jobs', 'No dead letters.')
  await page.getByRole('link', { name: 'cluster' }).click()
  await shows(page, '.health.good', 'alone')
  t.match((await ask(a, '/peers')).text, 'became a dead letter', 'the peer still reports the incident')
})

t.test('a mistyped token finds no job, and a job that someone else retries is updated', async (t) => {
  const a = await served(t)
  const mail = failingMail(t, a, await openFolder(t))
  const dead = await mail.fail()
  const page = await openView(t, a, 'queues')
  for (const text of [dead.slice(1), '..', 'x'.repeat(24), dead]) {
    await page.getByLabel('Find a job').fill(text)
    await page.keyboard.press('Enter')
    await shows(page, '.jobs h2', text)
    await shows(page, '.jobs', text === dead ? 'State: dead' : 'No job has this token')
  }
  await shows(page, '.queues .c-dead', '1')
  mail.isWell = true
  await mail.work.retry(dead)
  await t.resolves(shows(page, '.jobs', 'State: done'))
})

t.test('Discard all asks again if more jobs have failed since it counted', async (t) => {
  const a = await served(t)
  const mail = failingMail(t, a, await openFolder(t))
  await mail.fail()
  const page = await openView(t, a, 'queues?name=mail&state=dead')
  await button(page, 'Discard all…').click()
  await shows(page, '.question', 'Discard 1 dead letter')
  await mail.fail()
  await button(page, 'Yes, discard').click()
  await shows(page, '.question', /More jobs have failed.*Discard 2 dead letters/)
  t.equal((await mail.deadTokens()).length, 2)
  await button(page, 'Yes, discard').click()
  await shows(page, '.bulk', 'Discarded 2 dead letters.')
  t.strictSame(await mail.deadTokens(), [])
})

/** Runs the guide's nginx configuration, which balances requests over the peers, and opens a view through it. */
async function openBehindNginx(
  t: Test,
  peers: readonly Telepathine[],
  view: string,
  edit = (config: string) => config,
) {
  const ports = peers.map(({ port }) => port)
  const { port, config } = await guideConfig('docs/http.md', 'nginx', ports)
  await runProxy(t, 'nginx', edit(config), port)
  const { page } = await open(t, { port }, {}, `/cluster/#${view}`)
  await unlock(page, token)
  await shows(page, '.status', 'live')
  return page
}

async function twoPeers(t: Test): Promise<[Telepathine, Telepathine]> {
  const a = await served(t, { http: { token } })
  return [a, await served(t, { http: { token } }, [a.name])]
}

const click = (page: Page, name: string): Promise<void> => page.getByRole('form', { name }).getByRole('button').click()

t.test(
  'the Queues view works on PostgreSQL behind nginx',
  { skip: noPostgres ?? skipIfMissing('nginx').skip ?? false },
  async (t) => {
    const server = await postgres()
    const peers = await twoPeers(t)
    const queue = await openQueue(server.url)
    t.teardown(async () => {
      await queue.close()
      await server.remove()
    })
    const name = 'mail//é ../50%'
    const [mail, other] = [failingMail(t, peers[0], queue, name), failingMail(t, peers[1], queue, name)]
    const [retried, discarded, kept] = [await mail.fail(1), await mail.fail(2), await mail.fail(3)]
    const delayed = await mail.work.enqueue(name, 4, { delay: 3_600_000 })
    await mail.work.schedule(name, '0 3 1 1 *')
    const page = await openBehindNginx(t, peers, 'queues')
    await button(page, name).click()
    await click(page, `Discard ${discarded}`)
    await page.locator('.letters li', { hasText: discarded }).waitFor({ state: 'detached' })
    mail.isWell = other.isWell = true
    await click(page, `Retry ${retried}`)
    await button(page, 'dead 1').waitFor()
    t.strictSame(await mail.deadTokens(), [kept])
    await button(page, 'delayed 1').click()
    await click(page, `Cancel ${delayed}`)
    await t.rejects(mail.work.outcome(delayed), { code: 'ERR_ABORTED' })
    await click(page, `Run now ${name}`)
    await shows(page, '.schedules li', 'ago: done')
    await button(page, 'finished').click()
    await shows(page, '.letters li', retried)
    await click(page, `Pause ${name} jobs`)
    await shows(page, '.queues .row', 'paused')
    t.match(await mail.work.queues(), [{ name, isPaused: true }])
    await button(page, 'Lock').click()
    await shows(page, 'main', 'This dashboard is locked.')
  },
)

t.test(
  'behind a load balancer, a key is changed on the peer that the form names',
  skipIfMissing('nginx'),
  async (t) => {
    const peers = await twoPeers(t)
    const page = await openBehindNginx(t, peers, 'state')
    const target = await page.locator('.target').innerText()
    const [own, other] = target.includes(`${peers[0].name}:`) ? peers : [peers[1], peers[0]]
    const keys = ['https://a//b', 'x/../y', 'k3', 'k4']
    for (const key of keys) await submit(page, 'Set', { key, value: '1' })
    t.strictSame(
      keys.map((key) => [own.get(key), other.get(key)]),
      keys.map(() => [1, undefined]),
    )
    for (const key of keys) other.set(key, 2)
    for (const key of keys) {
      await page.locator('.keys .row', { hasText: key }).filter({ hasText: own.name }).click()
      await button(page, 'Delete').click()
      await until(() => own.get(key) === undefined)
    }
    t.strictSame(
      keys.map((key) => other.get(key)),
      [2, 2, 2, 2],
    )
  },
)

t.test('a write is rejected if the proxy changes its key', skipIfMissing('nginx'), async (t) => {
  const peers = await twoPeers(t)
  const page = await openBehindNginx(t, peers, 'state', (config) => config.replace('peers$peer_uri', 'peers/'))
  t.match(await submit(page, 'Set', { key: 'a//b', value: '1' }), 'a proxy changed a name')
  t.match(await submit(page, 'Set', { key: 'a/b c:é', value: '1' }), /^Set /)
  t.strictSame(
    peers.map((peer) => peer.get('a/b')),
    [undefined, undefined],
  )
})

t.test(
  'a list of jobs recovers if a load balancer reaches a peer without a queue',
  skipIfMissing('nginx'),
  async (t) => {
    const [a, b] = await twoPeers(t)
    await failingMail(t, a, await openFolder(t)).work.enqueue('mail', 'later', { delay: 3_600_000 })
    // Keep the feed on the peer that has the queue.
    const feed = `location = /cluster/live { proxy_pass http://127.0.0.1:${a.port}/live; `
    const pinFeed = (config: string): string =>
      config.replace(
        /location \/cluster\/ \{\s+proxy_pass .*?;(.*?\})/s,
        (all, rest: string) => `${feed}${rest} ${all}`,
      )
    const page = await openBehindNginx(t, [a, b], 'queues?name=mail&state=delayed', pinFeed)
    // Alternating between two pollers could send every request for the list to the same peer.
    await page.route(/\/schedules$/, (route) => route.fulfill({ json: [] }))
    await shows(page, '.jobs', `${b.name} has no queue`)
    await t.resolves(shows(page, '.letters li', '"later"'))
  },
)
