// Lets the site's search answer whole questions. site_hooks.py appends this file to the search worker of Material.
//
// Material makes each word of a query a prefix. That bypasses lunr's stemmer and stop words, so the "I" and "a" of a
// question match nearly every heading. No setting changes this. This file looks up each word in lunr's index by its
// stem, and ranks the sections with BM25F. Only the last word, which the reader may still be typing, is also a prefix.
// tests/repository/manual/search.py shows the results.
(() => {
  "use strict";

  // Each group has words that readers use for the same thing.
  const SYNONYMS = `
    accident accidental mistake; acknowledge ack confirm; add adding; address endpoint; address ip; address url;
    admin administrator root; allow whitelist allowlist; application app program; async asyncio;
    authentication auth login; avoid prevent; batch bulk pipeline; benchmark measure; blob binary; bootstrap founding;
    callback notify; cause reason; certificate cert; change modify update edit; choose chosen elect; choose pick;
    cli shell; compare comparison versus vs differ; concurrent parallel simultaneous; copy clone; corrupt damaged;
    cost expensive overhead; cost pay paid price; cpu core processor; create generate;
    database db store datastore dataset; delay later postpone; delete remove erase purge wipe clear flush;
    deploy deployment; directory folder dir; disable off; disappear vanish gone; discover discovery;
    disk storage ssd drive; docker container; downgrade rollback; drawback downside disadvantage tradeoff;
    duplicate deduplicate twice; embed embedded; exception error; expire expiry ttl; export dump;
    extend renew refresh; fail failure crash die dies dead down broken; fast speed performance throughput faster;
    find tell; five 5; folder prefix; follower replica slave secondary; forgot forgotten forget; four 4; full fill;
    gb gib; get fetch retrieve; grow increase raise; hang stuck block; health healthy alive; hold held holder owner;
    include contain; increment decrement incr; integer int number numeric; job item message; job task;
    keep kept retain retention; keepalive renewal; key keyspace; kubernetes k8s helm; lag behind;
    leader master primary; library sdk driver; licence license; list scan iterate; lock mutex; lose loss lost;
    mac macos; machine host server; main primary; maximum max limit cap upper largest biggest; mb mib; memory ram;
    migrate import; minimum fewest smallest; missing unsupported lack; move relocate; need require spec;
    node member server instance; notify notification subscribe watch watcher; often frequent regularly; page paginate;
    password credential; pattern regex glob wildcard; periodically recurring cron schedule;
    permission acl privilege restrict; persistence durability; previous earlier old older; queue queued enqueue;
    quick quickly quickest fast fastest; quorum majority; reboot restart; recommend advice; reconnect disconnect;
    recover recovery; reduce shrink lower less; refuse reject deny; region datacenter geo wan; release unlock;
    remove decommission retire; repair resync rebuild; request call command operation query; response reply respond;
    resume continue replay; reverse descending; rotate renew; safe safety safer; same identical;
    secure harden protect; send sent; setting configuration config option tune; several multiple many;
    shard distribute; size big large bigger larger huge; slow latency slower; specific certain particular;
    sso oauth oidc saml; stable mature; stale outdated; start launch startup; stats statistics metrics;
    stop shutdown shut; string str; suitable suit fit; survive tolerate; sync synchronize; take make; three 3;
    throttle limit; tls ssl encryption https; transaction txn; trust rely reliable; two 2; type structure;
    ui gui dashboard; unreachable unavailable offline outage disconnected; unstable flapping frequent; upgrade update;
    usage footprint consumption; user username account; verify verification valid; wait waiter; write wrote written;
    wrong invalid incorrect; application tenant multitenancy; debug verbose; delprefix flushall flushdb; mirror cache;
    roles rbac; service daemon; witness arbiter; length depth; close unsubscribe; volume pvc`;
  // Phrases in a query, each with the word that the manual usually has in its place.
  const PHRASES = {
    backup: /\bback(ing|ed)? (it )?up\b/,
    timeout: /\btim(e|es|ed|ing) out\b/,
    rollback: /\broll(s|ed|ing)? back\b/,
    failover: /\bfail(s|ed|ing)? over\b/,
    login: /\b(log|logging|sign) in\b/,
    enable: /\b(turn|switch) (\w+ )?on\b/,
    atomic: /\ball or nothing\b/,
    concurrent: /\bat the same time\b/,
    ttl: /\btime to live\b/,
    cli: /\bcommand line\b/,
    cannot: /\b(can t|cannot|unable)\b/,
    reject: /\b(not|t) (\w+ )?(accept|allow)/,
    partition: /\bcut off\b/,
    replace: /\bswap out\b/,
    size: /\bhow (big|large)\b/,
  };
  // Words to ignore in addition to lunr's stop words, and words that say little about a question's topic.
  const FILLER = `s t m don doesn isn won raftkv happen happens possible way mean want really someone anyone ok much
    over during via goes everything anything something actually didn wasn aren shouldn ve ll re sure thing lot lots okay
    right between else nobody anybody although onto itself myself enough`;
  const VAGUE = `use take make run need support find give see show work keep go one two many several more without before
    after out up long always still best good now know handle available allow exist fix turn put same each no kind across
    tell try look come again never once matter properly new current whole`;
  const WEIGHTS = {
    synonym: 0.75,
    prefix: 0.5,
    vague: 0.5,
    neighbours: 0.12, // for words that are close together both in the query and in the section
    heading: 0.6, // for a heading that consists of the query's words
    phrase: 2, // for the whole query, such as an error message
    triple: 0.2, // for each three consecutive words of the query
    identifier: 1.6, // for the reference's entry of exactly that name
    setting: 10, // for the definition of the setting whose name is the query
    introduction: 0.45, // Material multiplies the score of a page's introduction by 2.5 or more
    wording: 0.7, // for a heading that has the query's pairs of words, including stop words as in "should I not"
    empty: 0.4, // for a heading that only groups other sections
    k1: 1.8, // BM25: how slowly repetitions of a word stop counting
    b: 0.75, // BM25: how much less a word counts in a long section
  };

  const stem = (word) => lunr.stemmer(new lunr.Token(word)).toString();
  const split = (text) => text.toLowerCase().split(lunr.tokenizer.separator).filter(Boolean);
  const wordsOf = (html) => split(html.replace(/<.*?>/g, " "));
  const synonyms = SYNONYMS.split(";").map((group) => group.trim().split(" ").map(stem));
  const filler = new Set(FILLER.split(/\s+/));
  const vague = new Set(VAGUE.split(/\s+/).map(stem));
  const stopWordFilter = lunr.stopWordFilter;
  const isStopWord = (word) => filler.has(word) || (!stopWordFilter(word) && word !== "no");
  const vocabulary = new Set();
  const sections = new Map();
  let builder;

  const add = lunr.Builder.prototype.add;
  lunr.Builder.prototype.add = function (section, attributes) {
    builder = this;
    const identifier = section.location.split("#raftkv.")[1]; // in the reference, such as Client.get
    section.page = identifier ?? (section.parent ?? section).title;
    const words = wordsOf(`${section.title} ${section.text}`);
    for (const word of words) vocabulary.add(word);
    sections.set(section.location, {
      text: ` ${words.join(" ")}`,
      title: ` ${wordsOf(section.title).join(" ")} `,
      length: words.length,
      heading: wordsOf(section.title).filter((word) => !isStopWord(word)).map(stem),
      names: identifier ? [split(identifier).join(" "), split(identifier).at(-1)] : [],
      setting: section.location.includes("/settings/#") && section.title.match(/^<code>([A-Z_]+)<\/code>$/)?.[1],
      boost: section.parent && !section.text && !identifier ? WEIGHTS.empty : (section.boost ?? 1),
      isIntroduction: !section.parent,
    });
    add.call(this, section, attributes);
  };

  /** Split a word that the manual writes as two, such as "hostname". */
  function splitCompound(word) {
    if (builder.invertedIndex[stem(word)] || synonyms.flat().includes(stem(word))) return [word];
    const splits = [...word].map((_, index) => [word.slice(0, index), word.slice(index)]);
    return splits.find((parts) => parts.every((part) => part.length > 3 && vocabulary.has(part))) ?? [word];
  }

  /** Return the index terms that a word stands for, each with its weight. */
  function alternatives(word, isPrefix) {
    const terms = new Map();
    const root = stem(word);
    if (isPrefix) for (const each of vocabulary) if (each.startsWith(word)) terms.set(stem(each), WEIGHTS.prefix);
    for (const term of synonyms.filter((group) => group.includes(root)).flat()) terms.set(term, WEIGHTS.synonym);
    return terms.set(root, 1);
  }

  /** Return the inverse document frequency of a term. */
  function rarity(term) {
    const { title, text } = builder.invertedIndex[term] ?? {};
    return Math.log(1 + sections.size / (2 + Object.keys({ ...title, ...text }).length));
  }

  /** Return the best match of a word in each section. */
  function bestMatches(word, isPrefix) {
    const best = new Map();
    const importance = vague.has(stem(word)) ? WEIGHTS.vague : 1;
    const ownRarity = rarity(stem(word));
    for (const [term, weight] of alternatives(word, isPrefix)) {
      const posting = builder.invertedIndex[term] ?? {};
      const maximum = importance * weight * Math.min(ownRarity, rarity(term));
      for (const ref of Object.keys({ ...posting.title, ...posting.text, ...posting.page })) {
        const count = (field) => (posting[field][ref]?.position.length ?? 0) * builder._fields[field].boost;
        const length = 1 - WEIGHTS.b + (WEIGHTS.b * sections.get(ref).length) / builder.averageFieldLength.text;
        const frequency = count("title") + count("page") + count("text") / length;
        const score = (maximum * frequency) / (frequency + WEIGHTS.k1);
        const fields = { title: posting.title[ref], text: posting.text[ref] };
        if (score > (best.get(ref)?.score ?? 0)) best.set(ref, { term, score, fields });
      }
    }
    return best;
  }

  /** Tell whether two matches are at most two words apart. */
  function areNeighbours(first, second) {
    return ["title", "text"].some((field) =>
      first.fields[field]?.position.some((a) => second.fields[field]?.position.some((b) => Math.abs(a - b) <= 2)),
    );
  }

  /** Return the setting that a query names, if any. An ordinary word, such as "leases", has to be in upper case. */
  function settingNamedBy(query) {
    const word = query.replace(/[*+]/g, "").trim();
    const name = word.includes("_") ? word.toUpperCase().replace(/^RAFTKV_/, "") : word;
    return [...sections.values()].find((section) => section.setting === name)?.setting;
  }

  /** Return the sections that match any of the typed words, in the form of lunr's results. */
  function rank(typed, setting) {
    typed = typed.flatMap(splitCompound);
    // The numbers in a pasted message, such as an address, would match every example. "3 nodes" keeps its number.
    if (typed.length > 5) typed = typed.filter((word) => !/^([01]|\d\d+)$/.test(word));
    const words = typed.every(isStopWord) ? [...typed] : typed.filter((word) => !isStopWord(word));
    words.push(...Object.keys(PHRASES).filter((word) => PHRASES[word].test(typed.join(" "))));
    const results = new Map();
    let previous = new Map();
    for (const word of new Set(words)) {
      const isPrefix = word === typed.at(-1) && (words.length === 1 || !vocabulary.has(word));
      const matches = bestMatches(word, isPrefix);
      for (const [ref, match] of matches) {
        if (!results.has(ref)) results.set(ref, { ref, score: 0, terms: new Set(), matchData: new lunr.MatchData() });
        const result = results.get(ref);
        // Material looks here for the word as it was typed, and cannot highlight a position twice.
        result.matchData.metadata[word] = result.terms.has(match.term) ? {} : match.fields;
        if (result.terms.has(match.term)) continue;
        result.terms.add(match.term);
        result.score += match.score;
        const before = previous.get(ref);
        if (before && areNeighbours(before, match)) result.score += WEIGHTS.neighbours * (before.score + match.score);
      }
      previous = matches;
    }
    const phrase = typed.join(" ");
    const pairs = typed.slice(1).map((word, index) => ` ${typed[index]} ${word} `);
    const triples = typed
      .map((_, start) => typed.slice(start, start + 3))
      .filter((triple) => triple.length === 3 && triple.filter(isStopWord).length < 2)
      .map((triple) => ` ${triple.join(" ")}`);
    for (const result of results.values()) {
      const { title, text, heading, names, boost, isIntroduction } = sections.get(result.ref);
      const covered = heading.filter((term) => result.terms.has(term)).length / Math.max(heading.length, 2);
      result.score *= boost * (1 + WEIGHTS.heading * covered);
      result.score *= 1 + (WEIGHTS.wording * pairs.filter((pair) => title.includes(pair)).length) / typed.length;
      if (isIntroduction) result.score *= WEIGHTS.introduction;
      if (text.includes(` ${phrase}`)) result.score *= WEIGHTS.phrase;
      if (names.includes(phrase)) result.score *= WEIGHTS.identifier;
      if (setting && sections.get(result.ref).setting === setting) result.score *= WEIGHTS.setting;
      result.score *= 1 + WEIGHTS.triple * triples.filter((triple) => text.includes(triple)).length;
    }
    return [...results.values()];
  }

  // Material lowers the score of a section for each missing word that passes this filter.
  const build = lunr.Builder.prototype.build;
  lunr.Builder.prototype.build = function () {
    lunr.stopWordFilter = (word) => !isStopWord(word) && !vague.has(stem(word));
    return build.call(this);
  };

  // In this manual, a leading dash begins an option. lunr would exclude -word, and reject --word.
  const parse = lunr.QueryParser.prototype.parse;
  lunr.QueryParser.prototype.parse = function () {
    this.lexer = new lunr.QueryLexer(this.lexer.str.replace(/(^|\s)-+/g, "$1"));
    return parse.call(this);
  };

  // Material has appended * to each word, and has turned "quoted words" into +quoted +words.
  const search = lunr.Index.prototype.search;
  lunr.Index.prototype.search = function (query) {
    const hasOperator = /(^|\s)(\+|\*|title:|text:)\w|\w[~^]\d/.test(query);
    const results = hasOperator ? search.call(this, query) : [];
    if (results.length) return results;
    const setting = settingNamedBy(query);
    return rank(split(setting ?? query.replaceAll("+", " ")), setting);
  };
})();
