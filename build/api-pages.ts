/** Controls the titles, file names, anchors and tables of contents of the API reference. */
import { posix } from 'node:path'
import {
  type Application,
  Converter,
  type DeclarationReflection,
  type PageDefinition,
  type ProjectReflection,
  Reflection,
  ReflectionKind,
} from 'typedoc'
import { MarkdownPageEvent, ModuleRouter } from 'typedoc-plugin-markdown'
import { subpaths } from './subpaths.js'

const introduction = `Each page documents the classes, functions and types of one import path,
including units, defaults and errors.
For the most common methods, options and error codes on a single page, see the [quick reference](../reference.md).
If you are new to telepathine, read [Getting started](../start.md) first.

These pages are generated from the doc comments by \`npm run docs\`.`

/**
 * Names each anchor after its class and member, as in `work.md#api-dispatcher-stop`. The plugin's default, such as
 * `#stop-3`, depends on how a Git host numbers duplicate headings, and changes whenever another class gains a method
 * with that name.
 */
class SubpathRouter extends ModuleRouter {
  override getIdealBaseName(reflection: Reflection): string {
    return posix.basename(reflection.name)
  }

  override buildPages(project: ProjectReflection): PageDefinition[] {
    const pages = super.buildPages(project)
    for (const { model, url } of pages) {
      if (model instanceof Reflection && model !== project) this.#nameAnchors(model, 'api', url, new Set())
    }
    return pages
  }

  #nameAnchors(parent: Reflection, prefix: string, url: string, used: Set<string>): void {
    parent.traverse((child) => {
      const isNamed = !child.kindOf(ReflectionKind.SomeSignature | ReflectionKind.TypeLiteral)
      let anchor = isNamed ? childAnchor(prefix, child.name) : prefix
      if (isNamed && this.anchors.has(child) && !child.isTypeParameter()) {
        // Make the anchor unique, because names can differ only in case, as `pubsub` and `PubSub` do.
        while (used.has(anchor)) anchor += '_'
        used.add(anchor)
        this.anchors.set(child, anchor)
        this.fullUrls.set(child, `${url}#${anchor}`)
      } else {
        this.anchors.delete(child)
        this.fullUrls.delete(child)
      }
      this.#nameAnchors(child, anchor, url, used)
    })
  }
}

/** Builds the anchor for a name by appending it to its parent's anchor. */
export function childAnchor(parent: string, name: string): string {
  return [parent, ...(name.toLowerCase().match(/\w+/g) ?? [])].join('-')
}

/** Names each module after its import path. */
export function nameModules(app: Application): void {
  app.converter.on(Converter.EVENT_CREATE_DECLARATION, (_, reflection) => {
    if (!reflection.kindOf(ReflectionKind.Module)) return
    const subpath = subpaths.find(({ source }) => source.replace(/(\/index)?\.ts$/, '') === reflection.name)
    if (subpath !== undefined) reflection.name = subpath.importPath
  })
}

/**
 * Gives each entry point a page that is titled with its import path and lists its exports. A class with more than three
 * methods also gets a list of them.
 */
export function layOutPages(app: Application): void {
  nameModules(app)
  app.renderer.defineRouter('subpath', SubpathRouter)
  app.options.setValue('router', 'subpath')

  const link = (target: Reflection): string => `[${target.name}](#${app.renderer.router?.getAnchor(target)})`
  const tableOfContents = ({ groups = [] }: DeclarationReflection): string =>
    groups.map(({ title, children }) => `**${title}:**\n${children.map(link).join(',\n')}`).join('\n\n')
  app.renderer.on(MarkdownPageEvent.END, (page) => {
    const { model, contents = '' } = page
    const opening = model instanceof Reflection && model.isDeclaration() ? tableOfContents(model) : introduction
    let text = contents.replace(/^(?=## )/m, () => `${opening}\n\n`)
    const classes =
      model instanceof Reflection && model.isDeclaration() ? model.getChildrenByKind(ReflectionKind.Class) : []
    for (const each of classes) {
      const methods = each.getChildrenByKind(ReflectionKind.Method).filter(({ name }) => /^\w/.test(name))
      const heading = `\n### ${each.name}\n`
      if (methods.length > 3)
        text = text.replace(heading, `${heading}\n**Methods:**\n${methods.map(link).join(',\n')}\n`)
    }
    page.contents = text.replaceAll(/ +$/gm, '')
  })
}
