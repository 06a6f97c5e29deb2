import t from 'tap'
import { served } from '../../http/fixtures/ask.js'
import { failingMail } from '../fixtures/jobs.js'
import { button, flaws, open, openFolder, openView, shows } from '../fixtures/page.js'

const view = 'queues?name=mail&state=dead'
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
  const phone = { hasTouch: true, isMobile: true, viewport: { width: 390, height: 780 } }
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
