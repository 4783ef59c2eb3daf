use super::grid::{COLUMNS_MAX, LINES_MAX, ROW_BYTES_MAX};
use super::*;
use holdfast_config::encoding;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

const PLAIN: &str = "name,password,groups,expires,disabled\n\
    zoë,5 € a day,a|b,2030-01-31,no\n\
    bob,,,2030-02-03,yes\n";

/// Spellings of the header `name,password,groups`.
const HEADERS: &[&str] = &[
    "name,password,groups",
    "\u{feff}name,password,groups",
    "\u{feff}\"name\",\"password\",\"groups\"",
    "Name,PASSWORD,Groups,",
    "User name, Pwd, Group(s)",
];
/// Rows below that header which are not people.
const STRAY_ROWS: &[&str] = &[
    "password,name,groups",
    "name,password",
    "Benutzername,Kennwort,Gruppen",
    "Sales",
    "former staff,,",
    "== IT ==,,staff",
    "----,----,----",
    "(required),(optional),",
    "e.g. jdoe,tulip gravel,staff",
    "Total,2,",
    "Sales Total,2,",
    "2,,Total",
    "(1 row)",
    "3 users,,staff",
    "TBD,tulip gravel,staff",
    "dora,-,staff",
    "dora,NULL,staff",
    "dora,********,staff",
    "dora,<at least 8 letters>,staff",
];

fn users(bytes: &[u8]) -> Vec<Row> {
    users_with(bytes, &Options::default())
}

fn users_with(bytes: &[u8], options: &Options<'_>) -> Vec<Row> {
    read(bytes, options).unwrap().rows.into_iter().map(|row| Row { line: 0, ..row }).collect()
}

fn only_fault(bytes: &[u8]) -> BadRow {
    let mut faults = read(bytes, &Options::default()).unwrap_err();
    assert_eq!(faults.len(), 1, "{faults:?}");
    faults.remove(0)
}

/// Returns a sheet with one user for each cell of a column.
fn column(title: &str, cells: &[&str]) -> Vec<u8> {
    let rows = cells.iter().enumerate().map(|(at, cell)| format!("person{at};{cell}\n"));
    format!("name;{title}\n{}", rows.collect::<String>()).into_bytes()
}

#[test]
fn user_sheet_gives_the_same_users_however_it_was_saved() {
    let expected = users(PLAIN.as_bytes());
    let [zoe, bob] = &expected[..] else { panic!("{expected:?}") };
    assert_eq!((zoe.name.as_str(), zoe.password()), ("zoë", Some("5 € a day")));
    assert_eq!(zoe.groups, ["a", "b"]);
    assert_eq!((bob.password(), bob.expires.as_deref()), (None, Some("2030-02-03")));
    assert_eq!([zoe.disabled, bob.disabled], [Some(false), Some(true)]);

    let dates = |first, second| PLAIN.replace("2030-01-31", first).replace("2030-02-03", second);
    for text in [
        format!("\u{feff}{}", PLAIN.replace('\n', "\r\n")),
        format!("sep=:\n{}", PLAIN.replace(',', ":")),
        format!("VPN accounts,,\n\n{}", PLAIN.replace('\n', ",,\n,,\n\n")),
        format!("User:,admin\nDate:,today\n{PLAIN}"),
        PLAIN.replace('\n', "\r"),
        PLAIN.replace(',', ";").replace('|', ", "),
        PLAIN.replace(',', " , "),
        PLAIN.replace("a|b", "\"a,\nb\""),
        PLAIN.replace("name,password,groups,expires", "User Name,PASSWORD,Group(s),Valid until"),
        PLAIN.replace("disabled", "Active").replace("no", "TRUE").replace("yes", "FALSE"),
        dates("1/31/2030", "2/3/2030"),
        dates("31.01.2030", "03.02.2030 00:00"),
    ] {
        assert_eq!(users(text.as_bytes()), expected, "{text}");
    }

    let tabs = format!("\u{feff}{}", PLAIN.replace(',', "\t"));
    let wide: Vec<u8> = tabs.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(users(&wide), expected);
}

#[test]
fn user_sheet_in_a_code_page_is_refused_until_the_encoding_is_named() {
    for (label, password) in [
        ("windows-1252", "Grüße 5 €"),
        ("windows-1250", "Łódź"),
        ("windows-1251", "парола"),
        ("windows-1254", "Işık"),
        ("macintosh", "Füße"),
    ] {
        let named = encoding::named(label).unwrap();
        let text = format!("name;password\r\nann;{password}\r\n");
        let (bytes, ..) = named.encode(&text);

        let fault = only_fault(&bytes);
        assert!(fault.line == 2 && fault.what.contains("--encoding"), "{label}: {fault}");
        let options = Options { encoding: Some(named), ..Options::default() };
        assert_eq!(users_with(&bytes, &options)[0].password(), Some(password));
    }
}

#[test]
fn user_sheet_accepts_a_joiner_only_in_a_script_that_needs_it() {
    let persian = "علی\u{200c}رضا";
    assert_eq!(users(format!("name\n{persian}\n").as_bytes())[0].name, persian);
    assert_eq!(only_fault("name\nad\u{200c}min\n".as_bytes()).line, 2);
}

#[test]
fn user_sheet_prefers_the_login_to_other_names_and_skips_ignored_columns() {
    let text = b"Name;E-mail;Login;Cost center\nDoe, Ann;ann@example.org;ann;7";
    let ignored = ["cost center".to_owned()];
    let options = Options { ignored_columns: &ignored, ..Options::default() };
    assert_eq!(users_with(text, &options)[0].name, "ann");
}

#[test]
fn user_sheet_names_each_bad_row_without_quoting_it() {
    for (text, line, what) in [
        ("", 1, "no column is titled name"),
        ("ann,hush\n", 1, "no column is titled name"),
        ("PK\u{3}\u{4}\0\0", 1, "save the spreadsheet as CSV"),
        ("\nname,gruops\n", 2, "unknown column \"gruops\""),
        ("name,group,groups\n", 1, "repeats"),
        ("name\r\nann\r\n\r\n\r\nANN\r\n", 5, "line 2 has the same user"),
        ("name,notes\nann,\"two\nlines\"\n,hush\n", 4, "is empty"),
        ("name,notes\nann,\"open\nbob,\n", 2, "never closed"),
        ("name,password\nann,\"hush\"123\"\n", 2, "text follows"),
        ("name,password\nann,hush,hush\n", 2, "column 3 has no title"),
        ("name,password\nann;hush\n", 2, "separator"),
        ("name,password\nann,hush \n", 2, "ends with a space"),
        ("name, password\nann, \"hush\"\n", 2, "precedes a quotation mark"),
        ("name,password\nann,1.23457E+11\n", 2, "as text"),
        ("```\nname\nann\n```\n", 4, "markup"),
        ("name\nOFFICE\\ann\n", 2, "Windows domain"),
        ("name,expires\nann,02/03/2030\n", 2, "ambiguous"),
        ("name,expires\nann,2030-02-30\n", 2, "invalid"),
        ("name,expires\nann,30/06/28\n", 2, "ambiguous"),
        ("name,expires\nann,31.06.28\n", 2, "ambiguous"),
        ("name,expires\nann,12/31/99\n", 2, "invalid"),
        ("name,expires\nann,49490\n", 2, "is a number"),
        ("name,expires\nann,6/30/2035 5:00 PM\n", 2, "no time zone"),
        ("name,disabled\nann,hush\n", 2, "yes or no"),
        ("name,active\nann,✓\nbob,x\n", 3, "yes or no"),
        ("name,password\nzoe\u{308},hush\n", 2, "accent"),
        ("name\nSales\nann\nbob\n", 2, "heading"),
        ("name,groups\nSales,\nAnn,staff\n", 2, "heading"),
        ("name,password\nann,hush\nname;password;groups\n", 3, "separator"),
    ] {
        let faults = read(text.as_bytes(), &Options::default()).unwrap_err();
        let [fault] = &faults[..] else { panic!("{text}: {faults:?}") };

        assert_eq!(fault.line, line, "{text}: {fault}");
        assert!(fault.what.contains(what) && !fault.what.contains("hush"), "{text}: {fault}");
    }
}

#[test]
fn password_list_has_no_formula_and_can_be_imported() {
    let rows = users(b"name,password\n=1+1,abc\n@a\"b,def\n''-x,ghi\n'plain,jkl\n");
    let list = password_list(rows.iter());

    assert!(list.contains("\n\"'=1+1\",abc\r\n\"'@a\"\"b\",def\r\n"), "{}", *list);
    assert_eq!(users(list.as_bytes()), rows);
}

#[test]
fn date_whose_day_equals_its_month_is_not_ambiguous() {
    assert_eq!(users(b"name,expires\nann,1/1/2030")[0].expires.as_deref(), Some("2030-01-01"));
}

#[test]
fn expiry_dates_are_read_as_spreadsheets_write_them() {
    for cell in [
        "2035/06/30",
        "30.06.35",
        "30. 6. 2035",
        "6/30/35",
        "30-Jun-2035",
        "30-JUN-35",
        "30 June 2035",
        "Jun 30, 2035",
        "Saturday, June 30, 2035",
        "2035年6月30日",
        "6/30/2035 12:00:00 AM",
        "6/30/2035 12:00\u{202f}AM",
        "2035-06-30T00:00:00.000",
        "30/06/2035 23:59",
    ] {
        let rows = users(&column("expires", &[cell]));
        assert_eq!(rows[0].expires.as_deref(), Some("2035-06-30"), "{cell}");
    }

    for cell in ["30-Sept-35", "30 Sept 2035", "Sept. 30, 2035", "30 September 2035"] {
        let rows = users(&column("expires", &[cell]));
        assert_eq!(rows[0].expires.as_deref(), Some("2035-09-30"), "{cell}");
    }

    for cell in ["2035-06-30T17:00:00+02:00", "2035-06-30 15:00:00Z", "2035-06-30T17:00:00+0200"] {
        let expires = users(&column("expires", &[cell])).remove(0).expires.unwrap();
        let expected = holdfast_config::parse_expiry("2035-06-30T15:00:00Z").unwrap();
        assert_eq!(holdfast_config::parse_expiry(&expires).unwrap(), expected, "{cell}");
    }
}

#[test]
fn dates_of_a_column_share_one_order() {
    let rows = users(&column("expires", &["02/03/28", "30/06/35"]));
    assert_eq!(rows[0].expires.as_deref(), Some("2028-03-02"));

    let mixed = column("expires", &["02/03/2030", "30/06/2035", "06/30/2035"]);
    assert_eq!(read(&mixed, &Options::default()).unwrap_err().len(), 3);
}

#[test]
fn empty_cell_in_a_column_of_ticks_means_no() {
    for (title, mark, expected) in [
        ("active", "x", [Some(false), Some(true)]),
        ("active", "✔\u{fe0f}", [Some(false), Some(true)]),
        ("active", "yes", [Some(false), Some(true)]),
        ("active", "no", [Some(true), None]),
        ("active", "", [None, None]),
        ("disabled", "X", [Some(true), Some(false)]),
        ("disabled", "yes", [Some(true), None]),
    ] {
        let rows = users(&column(title, &[mark, ""]));
        assert_eq!([rows[0].disabled, rows[1].disabled], expected, "{title}: {mark}");
    }
}

#[test]
fn row_that_is_not_a_person_stops_the_import_unless_it_is_accepted() {
    for row in STRAY_ROWS {
        let text = format!("name,password,groups\nann,tulip gravel,staff\n{row}\n");
        let fault = only_fault(text.as_bytes());
        assert!(fault.line == 3 && fault.what.contains("--accept-row 3"), "{row}: {fault}");

        let accepted = [RangeInclusive::new(3, 3)];
        let options = Options { accepted_rows: &accepted, ..Options::default() };
        assert_eq!(users_with(text.as_bytes(), &options).len(), 2, "{row}");
    }
}

#[test]
fn unusual_people_need_no_consent() {
    for text in [
        "name,password\nAnn Sum,(k3#Zq)\n10442,!@#$%^&*\nphone,of no value\nनमस्ते,tulip\nBob,\n",
        "name\nAnn Lee\nBob Ray\n",
        "name,expires\nerin,\nfrank,2035-06-30\n",
        "name,groups\nann,admins\nbob,\ncy,\n",
    ] {
        assert_eq!(users(text.as_bytes()).len(), text.lines().count() - 1, "{text}");
    }
}

#[test]
fn user_sheet_reports_the_skipped_rows_that_could_be_users() {
    let text = b"Staff\nann,hush\nname,password\nbob,hush\nsep=,\nLogin,Pwd\n";
    assert_eq!(read(text, &Options::default()).unwrap().skipped, [2, 6]);
}

#[test]
fn user_sheet_may_reach_each_limit_but_not_exceed_it() {
    let check = |sheet: &dyn Fn(usize) -> String, max: usize, line: usize| {
        assert_eq!(users(sheet(max).as_bytes()).len(), 1);
        let fault = only_fault(sheet(max + 1).as_bytes());
        assert!(fault.line == line as u64 && fault.what.contains(&max.to_string()), "{fault}");
    };

    let row = |bytes: usize| format!("name\nann{}\n", ",".repeat(bytes - "ann\n".len()));
    check(&row, ROW_BYTES_MAX as usize, 2);
    check(&|columns| format!("name{}\nann\n", ",note".repeat(columns - 1)), COLUMNS_MAX, 1);
    check(&|lines| format!("name\nann\n{}", "\n".repeat(lines - 2)), LINES_MAX, LINES_MAX + 1);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(208),
        failure_persistence: None,
        ..ProptestConfig::with_cases(256)
    })]

    #[test]
    fn sheet_with_added_rows_gives_the_clean_users_or_a_refusal_of_those_rows(
        people in prop::collection::vec(prop::sample::select(vec!["", "staff", "a|b"]), 1..6),
        headers in prop::collection::vec((any::<prop::sample::Index>(), prop::sample::select(HEADERS)), 0..3),
        strays in prop::collection::vec((any::<prop::sample::Index>(), prop::sample::select(STRAY_ROWS)), 0..3),
        separator in prop::sample::select(vec![",", ";", "\t"]),
        line_end in prop::sample::select(vec!["\n", "\r\n", "\r"]),
    ) {
        let save = |rows: &[String]| {
            format!("name,password,groups\n{}", rows.join("\n")).replace(',', separator).replace('\n', line_end)
        };
        let person = |(at, groups): (usize, &&str)| format!("person{at},of no value {at},{groups}");
        let mut rows: Vec<_> = people.iter().enumerate().map(person).collect();
        let clean = users(save(&rows).as_bytes());
        prop_assert_eq!(clean.len(), people.len());

        for (place, row) in headers.iter().chain(&strays) {
            rows.insert(place.index(rows.len() + 1), (*row).to_owned());
        }

        let text = save(&rows);
        if strays.is_empty() {
            prop_assert_eq!(users(text.as_bytes()), clean);
        } else {
            for fault in read(text.as_bytes(), &Options::default()).unwrap_err() {
                let row = rows[fault.line as usize - 2].as_str();
                prop_assert!(STRAY_ROWS.contains(&row), "{}: {}", row, fault);
            }
        }
    }
}
