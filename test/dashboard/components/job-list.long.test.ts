import type { Route } from 'playwright-core'
import t from 'tap'
import { deferred } from '../../../lib/common/async/wait.js'
import { until } from '../../fixtures/until.js'
import { served } from '../../http/fixtures/ask.js'
import { failingMail } from '../fixtures/jobs.js'
import { button, flaws, open, openFolder, openView, shows } from '../fixtures/page.js'

const view = 'queues?name=mail&state=dead'
const phone = { hasTouch: true, isMobile: true, viewport: { width: 390, height: 780 } }
const update = 'The list has changed. Update it'

t.test('a list keeps its rows under a resting pointer, and catches up when the pointer leaves', async (t) => {
  const a = await served(t)
  const mail = failingMail(t, a, await openFolder(t))
  const [older, chosen] = [await mail.fail(), await mail.fail()]
  const page = await openView(t, a, view)
  await button(page, 'Discard').first().hover()
  const newer = await mail.fail()
  await button(page, update).waitFor()
  t.strictSame(await flaws(page), [])
  await button(page, 'Discard').first().click()
  await page.locator('.letters li', { hasText: chosen }).waitFor({ state: 'detached' })
  t.strictSame(await mail.deadTokens(), [older, newer])
  await page.mouse.move(0, 0)
  await shows(page, '.letters li:first-child', newer)
})

t.test('a list that the user has emptied keeps the next row that appears under the pointer', async (t) => {
  const a = await served(t)
  const mail = failingMail(t, a, await openFolder(t))
  await mail.fail()
  const page = await openView(t, a, view)
  await button(page, 'Discard').click()
  await shows(page, '.jobs', 'No dead letters.')
  await page.getByText('No dead letters.').hover()
  const seen = await mail.fail()
  await shows(page, '.letters li', seen)
  await mail.fail()
  await button(page, update).waitFor()
  t.strictSame(await page.locator('.letters a').allTextContents(), [seen])
})

t.test('on a touch screen, a list keeps its rows until the user updates it', async (t) => {
  const a = await served(t)
  const mail = failingMail(t, a, await openFolder(t))
  await mail.fail()
  const { page } = await open(t, a, phone, `/#${view}`)
  await page.locator('.letters li').waitFor()
  const newer = await mail.fail()
  await button(page, update).waitFor()
  t.equal(await page.locator('.letters li').count(), 1)
  await button(page, update).tap()
  await shows(page, '.letters li:first-child', newer)
})

t.test('Discard spares a job that someone else has retried', async (t) => {
  const a = await served(t)
  const mail = failingMail(t, a, await openFolder(t))
  const token = await mail.fail()
  const page = await openView(t, a, view)
  await button(page, 'Discard').hover()
  await mail.work.pause('mail')
  await mail.work.retry(token)
  await button(page, 'Discard').click()
  await shows(page, 'output', 'Nothing was changed, because this job is now waiting.')
  t.match(await mail.work.job(token), { state: 'waiting' })
})

t.test('progress does not move the rows under a resting pointer', async (t) => {
  const a = await served(t)
  const { work } = failingMail(t, a, await openFolder(t))
  const reporters: ((value: unknown) => unknown)[] = []
  const run = (_: unknown, call: { emit(value: unknown): unknown }) =>
    new Promise(() => reporters.push((value) => call.emit(value)))
  work.serve('report', run, { durable: true, concurrency: 3 })
  for (let i = 0; i < 3; i++) await work.enqueue('report', i)
  const page = await openView(t, a, 'queues?name=report&state=running')
  await until(() => reporters.length === 3)
  await shows(page, '.chip', 'running 3')
  const third = button(page, 'Cancel').nth(2)
  await third.hover()
  const before = await third.boundingBox()
  for (const report of reporters) report({ percent: 40 })
  await button(page, update).waitFor()
  t.strictSame(await third.boundingBox(), before)
})

t.test('a response from before a discard does not bring the job back', async (t) => {
  const a = await served(t)
  const mail = failingMail(t, a, await openFolder(t))
  await mail.fail()
  const { page } = await open(t, a, phone, `/#${view}`)
  await button(page, 'Discard').waitFor()
  const [fetched, removed] = [deferred(), deferred()]
  const delay = async (route: Route): Promise<void> => {
    const response = await route.fetch()
    fetched.resolve()
    await removed.promise
    await route.fulfill({ response })
  }
  await page.route(/\/queues\/mail/, delay, { times: 1 })
  await fetched.promise
  await button(page, 'Discard').tap()
  await shows(page, '.jobs', 'No dead letters.')
  const reloaded = page.waitForRequest(/\/queues\/mail/)
  removed.resolve()
  await (await reloaded).response()
  t.equal(await page.locator('.letters li').count(), 0)
})

for (const [device, options] of Object.entries({ mouse: {}, phone })) {
  t.test(`Next continues after the last job that the user has seen, with a ${device}`, async (t) => {
    const a = await served(t)
    const mail = failingMail(t, a, await openFolder(t))
    const tokens = []
    for (let i = 0; i < 22; i++) tokens.push(await mail.fail())
    const { page } = await open(t, a, options, `/#${view}`)
    const press = device === 'phone' ? 'tap' : 'click'
    await button(page, 'Discard').first()[press]()
    await button(page, update).waitFor()
    await button(page, 'Next')[press]()
    await shows(page, '.letters li', tokens[0] ?? '')
    t.strictSame(await page.locator('.letters a').allTextContents(), [tokens[1], tokens[0]])
  })
}

t.test('a full page offers an update when a next page appears', async (t) => {
  const a = await served(t)
  const { work } = failingMail(t, a, await openFolder(t))
  for (let i = 0; i < 20; i++) await work.enqueue('report', i)
  const { page } = await open(t, a, phone, '/#queues?name=report&state=waiting')
  await page.locator('.letters li').nth(19).waitFor()
  await work.enqueue('report', 20)
  await button(page, update).tap()
  await t.resolves(button(page, 'Next').waitFor())
})

t.test('a discarded job stays hidden while the list cannot be reloaded', async (t) => {
  const a = await served(t)
  await failingMail(t, a, await openFolder(t)).fail()
  const { page } = await open(t, a, phone, `/#${view}`)
  await button(page, 'Discard').waitFor()
  await page.route(/\/queues\/mail/, (route) => route.abort())
  await button(page, 'Discard').tap()
  await page.locator('.letters li').waitFor({ state: 'detached' })
  for (let i = 0; i < 2; i++) await page.waitForEvent('requestfailed')
  t.equal(await page.locator('.letters li').count(), 0)
  t.notMatch(await page.locator('.jobs').innerText(), 'No dead letters.')
})
